//! What the cluster knows about the tool of a call: the types of its parameters, and whether it streams.

use std::time::Duration;

use serde_json::Value as Json;
use snakepit_client::{Client, ClientError, Pool, Tool, argument_from_text};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::tools::ANY_TOOL;
use tokio::time::{Instant, sleep};

use crate::Result;

/// Maximum time to wait for the tool of a pool that is starting. A call would wait there, too.
const START_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The description of a tool. `None` if the cluster does not know it, for example because a session or an adapter
/// dispatches its calls.
pub(super) async fn find(client: &Client, name: &str) -> Result<Option<ToolSpec>> {
    let deadline = Instant::now() + START_MAX.min(client.options().timeout);
    loop {
        let tools = match client.list_tools().await {
            Ok(tools) => tools.value,
            Err(error @ ClientError::Unavailable(_)) => return Err(error.into()),
            // The call itself may be allowed.
            Err(_) => return Ok(None),
        };
        let find = |name| tools.iter().find(|tool: &&Tool| tool.spec.name == name);
        if let Some(tool) = find(name) {
            return Ok(Some(tool.spec.clone()));
        }
        let is_known = find(ANY_TOOL).is_some();
        if is_known || Instant::now() >= deadline || !is_expected(client, name).await {
            return Ok(None);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether a node may soon offer the tool: a pool is starting, or other nodes do not know the tool yet.
async fn is_expected(client: &Client, name: &str) -> bool {
    let pools = client.list_pools_of_members().await.unwrap_or_default();
    let mut pools = pools.into_iter().filter_map(|(_, pools)| pools.ok());
    let is_starting = |pool: &Pool| pool.ready == 0 && pool.desired > 0 && pool.problem.is_empty();
    pools.any(|pools| {
        let mut placed = pools.iter().filter(|pool| pool.placed);
        placed.any(|pool| is_starting(pool) || pool.tools.iter().any(|tool| tool == name))
    })
}

/// The value of an argument: JSON, or else text. A parameter for text gets all other JSON as it was written.
pub(super) fn value(text: &str, tool: Option<&ToolSpec>, name: &str) -> Json {
    let mut parameters = tool.iter().flat_map(|tool| &tool.parameters);
    let parameter = parameters.find(|parameter| parameter.name == name);
    let type_name = parameter.map_or("", |parameter| parameter.r#type.as_str());
    argument_from_text(text, type_name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use snakepit_proto::bridge::ParameterSpec;

    use super::*;

    #[test]
    fn values_follow_the_types_of_the_parameters() {
        let parameter = |name: &str, kind: &str| ParameterSpec {
            name: name.into(),
            r#type: kind.into(),
            ..Default::default()
        };
        let tool = ToolSpec {
            parameters: vec![
                parameter("s", "string"),
                parameter("b", "boolean"),
                parameter("i", "integer"),
                parameter("x", "any"),
            ],
            ..Default::default()
        };
        let value = |name: &str, text: &str| value(text, Some(&tool), name);
        for text in ["1.10", "true", "[1]", "{\"a\":1}", "a", ""] {
            assert_eq!(value("s", text), json!(text));
        }
        assert_eq!(value("s", "\"1.10\""), json!("1.10"));
        assert_eq!(value("s", "null"), json!(null));
        assert_eq!(
            (value("b", "False"), value("b", "true")),
            (json!(false), json!(true))
        );
        assert_eq!((value("i", "1"), value("x", "1.5")), (json!(1), json!(1.5)));
        assert_eq!(value("other", "1"), json!(1));
        assert_eq!(super::value("1", None, "s"), json!(1));
    }
}
