use snakepit_machine::{Answer, Body, StartOptimization};
use snakepit_proto::bridge::{StartOptimizationRequest, StartOptimizationResponse};
use snakepit_proto::times;

use crate::failure::request_id_reused;
use crate::messages::requests::or_default;
use crate::services::{Reply, Scope};

/// Default time until the lock expires, in milliseconds.
const DEFAULT_LEASE_MS: u64 = 30_000;

pub(crate) async fn handle(
    scope: Scope,
    request: StartOptimizationRequest,
) -> Reply<StartOptimizationResponse> {
    let lease_ms = or_default("lease_ms", request.lease_ms, DEFAULT_LEASE_MS)?;
    let body = StartOptimization {
        session_id: request.session_id,
        identifier: request.variable_identifier,
        optimizer_id: request.optimizer_id,
        config: request.optimizer_config,
        lease_ms,
    };
    let (index, answer) = scope.propose(Body::StartOptimization(body)).await?;
    let Answer::OptimizationStarted {
        optimization_id,
        expires_ms,
    } = answer
    else {
        return Err(request_id_reused());
    };
    let response = StartOptimizationResponse {
        success: true,
        optimization_id,
        expires_at: Some(times::timestamp(expires_ms)),
        ..Default::default()
    };
    Ok((index, response))
}
