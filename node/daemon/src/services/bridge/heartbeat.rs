use snakepit_machine::{Body, Rejection, RejectionKind, SetTtl};
use snakepit_proto::bridge::{HeartbeatRequest, HeartbeatResponse};
use snakepit_proto::times;
use snakepit_raft::wall_clock_ms;

use super::initialize_session::ttl_ms;
use crate::failure::Failure;
use crate::services::{Reply, Scope};

/// Extends the session's life, like every other use of it. For an unknown session, `session_valid` is false.
pub(crate) async fn handle(scope: Scope, request: HeartbeatRequest) -> Reply<HeartbeatResponse> {
    let (index, previous_ms) = match beat(&scope, request).await {
        Ok((index, previous_ms)) => (index, Some(previous_ms)),
        Err(Failure::Rejected(Rejection {
            kind: RejectionKind::NotFound,
            ..
        })) => (scope.node.replica.group.applied_index().get(), None),
        Err(failure) => return Err(failure),
    };
    let response = HeartbeatResponse {
        server_time: Some(times::timestamp(wall_clock_ms())),
        session_valid: previous_ms.is_some(),
        previous_ttl_seconds: previous_ms.map_or(0, |ms| (ms / 1_000).cast_signed()),
    };
    Ok((index, response))
}

/// Returns the time to live that the session had before.
async fn beat(scope: &Scope, request: HeartbeatRequest) -> Reply<u64> {
    let (session_id, ttl_ms) = (request.session_id, ttl_ms(request.ttl_seconds, 0)?);
    let read = scope.read_rows(&session_id, |_, session, _| Ok(session.ttl_ms));
    let (index, current_ms) = read.await?;
    if ttl_ms == 0 || ttl_ms == current_ms {
        return Ok((index, current_ms));
    }
    let body = Body::SetTtl(SetTtl { session_id, ttl_ms });
    Ok((scope.propose_with_ttl(ttl_ms, body).await?.0, current_ms))
}
