use snakepit_machine::{Answer, Body, StopOptimization};
use snakepit_proto::bridge::{StopOptimizationRequest, StopOptimizationResponse};

use crate::failure::request_id_reused;
use crate::replica::history::Version;
use crate::replica::last_rules::LastRules;
use crate::services::{Reply, Scope};

/// `success` is false if no optimization had locked the variable. The value is left out if the caller may not read it,
/// or if it is a list that is too long.
pub(crate) async fn handle(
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
    replica.sealer().session_key(context, &session_id).await?;
    let view = context.view(0);
    let read = replica.read_blocking(move |state| {
        let version = Version::read(state, position)?;
        let rules = LastRules::new(&session_id).of(state, version.variable())?;
        Ok(
            match view.readable_by(&session_id, &version.name, &[&rules]) {
                Ok(readable) => version.encode_whole_value(state, readable),
                Err(_) => Ok(None),
            },
        )
    });
    let (final_value, payload) = read.await??.map(|shown| (shown.any, shown.payload)).unzip();
    let response = StopOptimizationResponse {
        success: existed,
        final_value,
        final_binary_value: payload.unwrap_or_default().into(),
    };
    Ok((index, response))
}
