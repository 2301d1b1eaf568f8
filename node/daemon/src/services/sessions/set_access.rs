use snakepit_machine::{Body, SetAccess};
use snakepit_proto::session::{SetAccessRequest, SetAccessResponse};

use crate::services::{Reply, Scope};

pub(crate) async fn handle(scope: Scope, request: SetAccessRequest) -> Reply<SetAccessResponse> {
    let body = SetAccess {
        session_id: request.session_id,
        identifier: request.variable_identifier,
        access_json: request.access_control_json,
    };
    let (index, _) = scope.propose_done(Body::SetAccess(body)).await?;
    Ok((index, SetAccessResponse {}))
}
