//! Tools of sessions and of pools, as other tools see them.

use std::collections::BTreeMap;

use snakepit_cluster_tests::calls::{Calls, create, register_tools};
use snakepit_cluster_tests::raw::{any, assert_refused, integer};
use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_proto::bridge::*;
use tonic::Code;

async fn available_tools(node: &Calls, session: &str) -> BTreeMap<String, ToolSpec> {
    node.bridge
        .clone()
        .initialize_session(create(session))
        .await
        .unwrap()
        .into_inner()
        .available_tools
}

fn add_request(session: &str, tool: &str) -> ExecuteElixirToolRequest {
    ExecuteElixirToolRequest {
        session_id: session.into(),
        tool_name: tool.into(),
        parameters: BTreeMap::from([("a".into(), integer(1)), ("b".into(), integer(2))]),
        ..Default::default()
    }
}

#[tokio::test]
async fn tools_are_registered_listed_and_called_on_every_node() {
    let mut cluster = Cluster::start(Spec::nodes(3).workers_on(1, 1)).await;
    let nodes = cluster.all_calls();
    let node = |number: usize| nodes[number % 3].bridge.clone();
    node(0).initialize_session(create("s")).await.unwrap();
    let response = node(1)
        .register_tools(register_tools("s", "w1", &["mine", "own.tool-2"]))
        .await
        .unwrap()
        .into_inner();
    assert!(response.success, "{response:?}");
    assert_eq!(
        response.tool_ids.keys().collect::<Vec<_>>(),
        ["mine", "own.tool-2"]
    );
    let before = cluster.agree().await;
    for number in 0..3 {
        let response = node(number)
            .register_tools(register_tools("s", "w1", &["own.tool-2"]))
            .await
            .unwrap()
            .into_inner();
        assert!(
            response.success,
            "the same tool can be registered again: {response:?}"
        );
        let response = node(number)
            .register_tools(register_tools("s", "w2", &["new", "mine"]))
            .await
            .unwrap()
            .into_inner();
        assert!(
            !response.success
                && response.error_message.contains("duplicate_tool")
                && response.tool_ids.is_empty(),
            "{response:?}"
        );
        let response = node(number)
            .register_tools(register_tools("s", "w1", &["new", "new"]))
            .await
            .unwrap()
            .into_inner();
        assert!(
            !response.success && response.error_message.contains("duplicate_tool"),
            "{response:?}"
        );
        let response = node(number)
            .register_tools(register_tools("none", "w1", &["new"]))
            .await
            .unwrap()
            .into_inner();
        assert!(
            !response.success && response.error_message.contains("Session not found: none"),
            "{response:?}"
        );
        let long = "x".repeat(65);
        for invalid in ["", "-x", "a b", "é", long.as_str()] {
            let response = node(number)
                .register_tools(register_tools("s", "w1", &["new", invalid]))
                .await;
            assert_refused(response, Code::InvalidArgument, "is not a valid tool name");
        }
        for metadata in [
            (0..33)
                .map(|key| (key.to_string(), String::new()))
                .collect::<BTreeMap<_, _>>(),
            BTreeMap::from([("k".into(), "v".repeat(4_096))]),
        ] {
            let mut request = register_tools("s", "w1", &["new", "large"]);
            request.tools[1].metadata = metadata;
            assert_refused(
                node(number).register_tools(request).await,
                Code::InvalidArgument,
                "metadata of tool large",
            );
        }
    }
    assert_eq!(
        cluster.agree().await.chain_head,
        before.chain_head,
        "the refused registrations have no effect"
    );

    let leader = cluster.leader().await;
    cluster.kill(&[leader]);
    cluster.restart(&[leader]).await;
    for node in &nodes {
        // Nodes learn about the tools of other nodes with a delay.
        eventually("the pool's tools are known", || async {
            let tools = available_tools(node, "s").await;
            if tools.contains_key("add") {
                Ok(())
            } else {
                Err(tools)
            }
        })
        .await;
        let tools = available_tools(node, "s").await;
        assert_eq!(tools["mine"].description, "does mine");
        assert!(tools.contains_key("own.tool-2") && !tools.contains_key("new"));
        assert!(
            !available_tools(node, "other").await.contains_key("mine"),
            "other sessions do not have these tools"
        );
        let mut bridge = node.bridge.clone();
        let request = InitializeSessionRequest {
            omit_tools: true,
            ..create("s")
        };
        let response = bridge.initialize_session(request).await.unwrap();
        assert!(response.get_ref().available_tools.is_empty());
        let session = bridge
            .get_session(GetSessionRequest {
                session_id: "s".into(),
            })
            .await
            .unwrap()
            .into_inner();
        assert_eq!(session.tool_count, 2);
        for session in ["", "s"] {
            let request = GetExposedElixirToolsRequest {
                session_id: session.into(),
            };
            let exposed = bridge
                .get_exposed_elixir_tools(request)
                .await
                .unwrap()
                .into_inner()
                .tools;
            let add = exposed
                .iter()
                .find(|tool| tool.name == "add")
                .expect("it is exposed");
            let parameters: Vec<_> = add
                .parameters
                .iter()
                .map(|parameter| parameter.name.as_str())
                .collect();
            assert_eq!(parameters, ["a", "b"]);
            let response = bridge
                .execute_elixir_tool(add_request(session, "add"))
                .await
                .unwrap()
                .into_inner();
            assert!(response.success, "{response:?}");
            assert_eq!(response.result.unwrap().value, b"3");
        }
        let request = GetExposedElixirToolsRequest {
            session_id: "none".into(),
        };
        assert_refused(
            bridge.get_exposed_elixir_tools(request).await,
            Code::NotFound,
            "Session not found: none",
        );
        assert_refused(
            bridge.execute_elixir_tool(add_request("none", "add")).await,
            Code::NotFound,
            "Session not found: none",
        );
        let response = bridge
            .execute_elixir_tool(add_request("s", "no_such"))
            .await
            .unwrap()
            .into_inner();
        assert!(
            !response.success && response.error_message.contains("no_such"),
            "{response:?}"
        );
        let failing = ExecuteElixirToolRequest {
            parameters: BTreeMap::from([("message".into(), any("string", "\"no\""))]),
            ..add_request("s", "fail")
        };
        let response = bridge
            .execute_elixir_tool(failing)
            .await
            .unwrap()
            .into_inner();
        assert!(
            !response.success && response.error_message.contains("no"),
            "{response:?}"
        );
    }
    cluster.verify().await;
}
