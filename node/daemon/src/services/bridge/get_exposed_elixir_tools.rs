use snakepit_proto::bridge::{GetExposedElixirToolsRequest, GetExposedElixirToolsResponse};

use crate::services::{Reply, Scope};

/// Lists the tools that other tools can call: those of all pools of the cluster. If the request names a session, it
/// must exist.
pub(crate) async fn handle(
    scope: Scope,
    request: GetExposedElixirToolsRequest,
) -> Reply<GetExposedElixirToolsResponse> {
    if !request.session_id.is_empty() {
        scope
            .read_rows(&request.session_id, |_, _, _| Ok(()))
            .await?;
    }
    let tools = scope.node.cluster_tools();
    Ok((
        0,
        GetExposedElixirToolsResponse {
            tools,
            ..Default::default()
        },
    ))
}
