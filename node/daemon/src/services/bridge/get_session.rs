use snakepit_proto::bridge::{GetSessionRequest, GetSessionResponse};

use crate::messages::convert;
use crate::services::{Reply, Scope};

pub(crate) async fn handle(scope: Scope, request: GetSessionRequest) -> Reply<GetSessionResponse> {
    scope
        .read_rows(&request.session_id, |rows, session, view| {
            Ok(convert::session(session.clone(), rows, view.now_ms)?)
        })
        .await
}
