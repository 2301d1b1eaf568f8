use snakepit_machine::{Body, RemoveDependency};
use snakepit_proto::session::{RemoveDependencyRequest, RemoveDependencyResponse};

use crate::services::{Reply, Scope};

pub(crate) async fn handle(
    scope: Scope,
    request: RemoveDependencyRequest,
) -> Reply<RemoveDependencyResponse> {
    let body = RemoveDependency {
        session_id: request.session_id,
        from: request.from_variable,
        to: request.to_variable,
    };
    let (index, existed) = scope.propose_done(Body::RemoveDependency(body)).await?;
    Ok((index, RemoveDependencyResponse { existed }))
}
