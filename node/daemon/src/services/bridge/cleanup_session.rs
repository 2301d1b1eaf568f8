use snakepit_machine::{Answer, DeleteSession};
use snakepit_proto::bridge::{CleanupSessionRequest, CleanupSessionResponse};

use crate::failure::request_id_reused;
use crate::messages::convert;
use crate::services::{Reply, Scope};

pub(crate) async fn handle(
    scope: Scope,
    request: CleanupSessionRequest,
) -> Reply<CleanupSessionResponse> {
    let body = DeleteSession {
        session_id: request.session_id,
        force: request.force,
    };
    let (index, Answer::SessionDeleted { existed, resources }) =
        scope.node.jobs.delete_session(&scope.context, body).await?
    else {
        return Err(request_id_reused());
    };
    // The session itself counts too. 0 if it did not exist.
    let resources = if existed { resources + 1 } else { 0 };
    let response = CleanupSessionResponse {
        success: true,
        resources_cleaned: convert::version(resources),
    };
    Ok((index, response))
}
