use snakepit_machine::{AddDependency, Body, DEPENDENCY_KINDS};
use snakepit_proto::bridge::{AddDependencyRequest, AddDependencyResponse};

use crate::services::{Reply, Scope};

pub(crate) async fn handle(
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
    let (index, _) = scope.propose_done(Body::AddDependency(body)).await?;
    let response = AddDependencyResponse {
        success: true,
        ..Default::default()
    };
    Ok((index, response))
}
