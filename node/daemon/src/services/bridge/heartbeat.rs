use snakepit_machine::{Body, Rejection, RejectionKind, SetTtl};
use snakepit_proto::bridge::{HeartbeatRequest, HeartbeatResponse};
use snakepit_proto::times;
use snakepit_raft::wall_clock_ms;

use super::initialize_session::ttl_ms;
use crate::failure::Failure;
use crate::services::{Reply, Scope};

/// Extends the session's life, like every other use of it. For an unknown session, `session_valid` is false.
pub(crate) async fn handle(scope: Scope, request: HeartbeatRequest) -> Reply<HeartbeatResponse> {
    let (index, session_valid) = match beat(&scope, request).await {
        Ok(index) => (index, true),
        Err(Failure::Rejected(Rejection {
            kind: RejectionKind::NotFound,
            ..
        })) => (scope.node.replica.group.applied_index().get(), false),
        Err(failure) => return Err(failure),
    };
    let response = HeartbeatResponse {
        server_time: Some(times::timestamp(wall_clock_ms())),
        session_valid,
    };
    Ok((index, response))
}

async fn beat(scope: &Scope, request: HeartbeatRequest) -> Result<u64, Failure> {
    let (session_id, ttl_ms) = (request.session_id, ttl_ms(request.ttl_seconds, 0)?);
    let read = scope.read_rows(&session_id, |_, session, _| Ok(session.ttl_ms));
    let (index, current_ms) = read.await?;
    if ttl_ms == 0 || ttl_ms == current_ms {
        return Ok(index);
    }
    let body = Body::SetTtl(SetTtl { session_id, ttl_ms });
    Ok(scope.propose(body).await?.0)
}
