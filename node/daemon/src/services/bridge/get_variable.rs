use snakepit_proto::bridge::{GetVariableRequest, GetVariableResponse};

use crate::messages::{lists, readable};
use crate::services::{Reply, Scope};

pub(crate) async fn handle(
    mut scope: Scope,
    request: GetVariableRequest,
) -> Reply<GetVariableResponse> {
    let session_id = &request.session_id;
    let replica = &scope.node.replica;
    let from_cache = replica.use_cache(&mut scope.context, session_id, request.bypass_cache);
    let (identifier, allow_unsent) = (request.variable_identifier, request.allow_unsent);
    let read = scope.read_rows(session_id, move |rows, session, view| {
        let row = readable::find(rows, &session.id, &identifier)?;
        let variable = lists::variable(view.readable(&session.id, &row)?, rows, &row, u64::MAX)?;
        if !allow_unsent {
            lists::check_sent(&variable, view)?;
        }
        Ok(variable)
    });
    let (index, variable) = read.await?;
    let response = GetVariableResponse {
        variable: Some(variable),
        from_cache,
    };
    Ok((index, response))
}
