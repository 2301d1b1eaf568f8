//! Dependencies between variables, and the locks that optimizers hold on them.

use snakepit_machine::{
    AddDependency, Answer, Body, DEPENDENCY_KINDS, StartOptimization, StopOptimization,
};
use snakepit_proto::bridge::*;
use snakepit_proto::times;

use crate::failure::request_id_reused;
use crate::messages::requests::positive_or_default;
use crate::replica::last_rules::LatestAccessRules;
use crate::replica::versions::Version;
use crate::services::{Reply, Scope};

pub(crate) async fn add_dependency(
    scope: Scope,
    request: AddDependencyRequest,
) -> Reply<AddDependencyResponse> {
    let kind = match request.dependency_type.as_str() {
        "" => DEPENDENCY_KINDS[0],
        kind => kind,
    };
    let body = AddDependency {
        session_id: request.session_id,
        from: request.from_variable,
        to: request.to_variable,
        kind: kind.to_owned(),
    };
    let (index, _) = scope
        .propose_and_check_existed(Body::AddDependency(body))
        .await?;
    let response = AddDependencyResponse {
        success: true,
        ..Default::default()
    };
    Ok((index, response))
}

/// The default duration of an optimizer's lock.
const DEFAULT_LEASE_MS: u64 = 30_000;

pub(crate) async fn start_optimization(
    scope: Scope,
    request: StartOptimizationRequest,
) -> Reply<StartOptimizationResponse> {
    let lease_ms = positive_or_default("lease_ms", request.lease_ms, DEFAULT_LEASE_MS)?;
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

/// `success` is false if the variable wasn't locked. The value is omitted if the caller may not read it, or if it is a
/// list that is too long to send.
pub(crate) async fn stop_optimization(
    scope: Scope,
    request: StopOptimizationRequest,
) -> Reply<StopOptimizationResponse> {
    let session_id = request.session_id;
    let body = StopOptimization {
        session_id: session_id.clone(),
        identifier: request.variable_identifier,
        optimization_id: request.optimization_id,
        force: request.force,
    };
    let (index, Answer::OptimizationStopped { existed, position }) =
        scope.propose(Body::StopOptimization(body)).await?
    else {
        return Err(request_id_reused());
    };
    let (replica, context) = (&scope.node.replica, &scope.context);
    replica.wait_until_applied(context, index).await?;
    replica.session_key(context, &session_id).await?;
    let view = context.view(0);
    let read = replica.read_blocking(move |state| {
        let version = Version::read(state, position)?;
        let rules = LatestAccessRules::new(&session_id).lookup(state, version.variable())?;
        match view.readable_under(&session_id, &version.name, &[&rules]) {
            Ok(readable) => version.encode_full_value(state, readable),
            Err(_) => Ok(None),
        }
    });
    let (final_value, payload) = read
        .await?
        .map(|encoded| (encoded.any, encoded.payload))
        .unzip();
    let response = StopOptimizationResponse {
        success: existed,
        final_value,
        final_binary_value: payload.unwrap_or_default().into(),
    };
    Ok((index, response))
}
