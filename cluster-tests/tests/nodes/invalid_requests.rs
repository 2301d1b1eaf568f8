//! Invalid requests. Each is refused with a message that names the problem, the limit and a remedy. Nothing changes,
//! and the node stays healthy.

use std::collections::BTreeMap;

use prost_types::Any;
use serde_json::json;
use snakepit_cluster_tests::{Cluster, Spec, raw};
use snakepit_proto::bridge::*;
use snakepit_proto::headers;
use tokio::io::AsyncWriteExt as _;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// A node with low limits, and a session `s` with an integer `x` and a string `text`.
async fn start_with_limits() -> Cluster {
    let spec = Spec::nodes(1)
        .set("limits.sessions_max", 2)
        .set("limits.variables_per_session_max", 3)
        .set("limits.value_bytes_max", 2_048)
        .set("limits.metadata_bytes_max", 100)
        .set("limits.batch_variables_max", 2)
        .set("limits.constraints_bytes_max", 100)
        .set("limits.ttl_max_ms", 10_000_000)
        .set("limits.message_bytes_max", 1 << 20);
    let cluster = Cluster::start(spec).await;
    let mut node = cluster.bridge(1).await;
    node.initialize_session(InitializeSessionRequest {
        session_id: "s".into(),
        ..Default::default()
    })
    .await
    .unwrap();
    for (name, type_name, value) in [("x", "integer", "1"), ("text", "string", "\"a\"")] {
        let mut request = register(name, type_name);
        request.initial_value = Some(raw::any(type_name, value));
        node.register_variable(request).await.unwrap();
    }
    cluster
}

fn register(name: &str, type_name: &str) -> RegisterVariableRequest {
    RegisterVariableRequest {
        session_id: "s".into(),
        name: name.into(),
        r#type: type_name.into(),
        initial_value: Some(raw::integer(1)),
        ..Default::default()
    }
}

fn set(name: &str, value: Option<Any>) -> SetVariableRequest {
    SetVariableRequest {
        session_id: "s".into(),
        variable_identifier: name.into(),
        value,
        ..Default::default()
    }
}

/// Check that a request was refused with this code and a message that contains these texts, and that it had no effect.
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Status>, code: Code, texts: &[&str]) {
    let status = result.unwrap_err();
    assert_eq!(status.code(), code, "{status:?}");
    assert_eq!(raw::header_of(&status, headers::DONE), "no", "{status:?}");
    assert!(
        !raw::header_of(&status, headers::ERROR_KIND).is_empty(),
        "{status:?}"
    );
    for text in texts {
        assert!(
            status.message().contains(text),
            "{text:?} is not in: {}",
            status.message()
        );
    }
}

/// Check that nothing has changed, and that the node accepts requests.
async fn assert_unchanged(cluster: &Cluster, before: &snakepit_cluster_tests::audit::AgreedState) {
    let after = cluster.agree().await;
    assert_eq!(
        (after.position, &after.chain_head),
        (before.position, &before.chain_head)
    );
    assert_eq!(after.rows_digest, before.rows_digest);
    cluster
        .client_of(1)
        .set_variable("s", "x", &json!(2), None)
        .await
        .unwrap();
    cluster.verify().await;
}

#[tokio::test]
async fn empty_and_too_long_names_are_refused() {
    let cluster = start_with_limits().await;
    let before = cluster.agree().await;
    let mut node = cluster.bridge(1).await;
    let create = |id: &str| InitializeSessionRequest {
        session_id: id.into(),
        ..Default::default()
    };
    let too_long = ["257 bytes", "limit is 256", "hint: shorten"];
    let long = "é".repeat(128) + "x";
    assert_eq!(long.len(), 257);
    assert_refused(
        node.initialize_session(create("")).await,
        Code::InvalidArgument,
        &["session_id is empty", "1 to 256 bytes"],
    );
    assert_refused(
        node.initialize_session(create(&long)).await,
        Code::InvalidArgument,
        &too_long,
    );
    assert_refused(
        node.register_variable(register("", "integer")).await,
        Code::InvalidArgument,
        &["name is empty", "1 to 256"],
    );
    assert_refused(
        node.register_variable(register(&long, "integer")).await,
        Code::InvalidArgument,
        &too_long,
    );
    let ascii = "r".repeat(257);
    for header in [headers::REQUEST_ID, headers::PRINCIPAL] {
        let request = raw::with_metadata(set("x", Some(raw::integer(1))), &[(header, &ascii)]);
        assert_refused(
            node.set_variable(request).await,
            Code::InvalidArgument,
            &[&[header][..], &too_long].concat(),
        );
    }
    let mut request = raw::with_metadata(set("x", Some(raw::integer(1))), &[]);
    request.metadata_mut().insert(
        headers::PRINCIPAL,
        MetadataValue::try_from(&b"\xfe"[..]).unwrap(),
    );
    assert_refused(
        node.set_variable(request).await,
        Code::InvalidArgument,
        &[headers::PRINCIPAL, "ASCII"],
    );

    // For reads and changes of existing data, an invalid name is only an unknown one.
    for id in [String::new(), long.clone(), "y".repeat(70_000)] {
        let get = GetSessionRequest {
            session_id: id.clone(),
        };
        assert_refused(
            node.get_session(get).await,
            Code::NotFound,
            &["Session not found"],
        );
        let get = GetVariableRequest {
            session_id: id.clone(),
            variable_identifier: "x".into(),
            bypass_cache: false,
            ..Default::default()
        };
        assert_refused(
            node.get_variable(get).await,
            Code::NotFound,
            &["Session not found"],
        );
        let get = GetVariableRequest {
            session_id: "s".into(),
            variable_identifier: id.clone(),
            bypass_cache: false,
            ..Default::default()
        };
        assert_refused(
            node.get_variable(get).await,
            Code::NotFound,
            &["Variable not found"],
        );
        let other_session = SetVariableRequest {
            session_id: id.clone(),
            ..set("x", Some(raw::integer(1)))
        };
        assert_refused(
            node.set_variable(raw::with_request_id(other_session, "q"))
                .await,
            Code::NotFound,
            &["Session not found"],
        );
        assert_refused(
            node.set_variable(set(&id, Some(raw::integer(1)))).await,
            Code::NotFound,
            &["Variable not found"],
        );
        let delete = DeleteVariableRequest {
            session_id: "s".into(),
            variable_identifier: id.clone(),
        };
        assert_refused(
            node.delete_variable(delete).await,
            Code::NotFound,
            &["Variable not found"],
        );
        let cleanup = CleanupSessionRequest {
            session_id: id.clone(),
            force: true,
            keep_chats: false,
        };
        assert_eq!(
            node.cleanup_session(raw::with_request_id(cleanup, "q"))
                .await
                .unwrap()
                .into_inner()
                .resources_cleaned,
            0
        );
        let heartbeat = HeartbeatRequest {
            session_id: id,
            client_time: None,
            ..Default::default()
        };
        assert!(
            !node
                .heartbeat(heartbeat)
                .await
                .unwrap()
                .into_inner()
                .session_valid
        );
    }
    assert_unchanged(&cluster, &before).await;
    // The longest valid names are accepted.
    node.initialize_session(create(&long[..256])).await.unwrap();
    node.register_variable(register(&long[..256], "integer"))
        .await
        .unwrap();
    cluster.verify().await;
}

#[tokio::test]
async fn invalid_values_are_refused() {
    let cluster = start_with_limits().await;
    let before = cluster.agree().await;
    let mut node = cluster.bridge(1).await;
    let invalid: [(&str, Option<Any>, &[&str]); 9] = [
        ("x", None, &["the value is missing", "hint: "]),
        ("x", Some(Any::default()), &["no type_url", "hint: "]),
        (
            "x",
            Some(raw::any("integer", "{")),
            &["integer is not JSON", "hint: "],
        ),
        (
            "x",
            Some(raw::any("integer", b"\xff\xfe".to_vec())),
            &["integer is not UTF-8", "hint: "],
        ),
        ("x", Some(raw::any("integer", "")), &["not JSON", "hint: "]),
        (
            "x",
            Some(raw::any("integer", "1.5")),
            &["whole number", "1.5"],
        ),
        ("x", Some(raw::any("string", "\"a\"")), &["integer"]),
        ("text", Some(raw::any("list", "[1]")), &["must be a string"]),
        (
            "text",
            Some(raw::any("string", json!("x".repeat(3_000)).to_string())),
            &["text", "value_bytes_max is 2048", "hint: "],
        ),
    ];
    for (name, value, texts) in invalid {
        assert_refused(
            node.set_variable(set(name, value.clone())).await,
            Code::InvalidArgument,
            texts,
        );
        // A batch reports the same error, and does not apply the update.
        let Some(value) = value else { continue };
        let batch = BatchSetVariablesRequest {
            session_id: "s".into(),
            updates: BTreeMap::from([(name.to_owned(), value)]),
            atomic: true,
            ..Default::default()
        };
        let response = node.set_variables(batch).await.unwrap().into_inner();
        assert!(
            !response.success && response.new_versions.is_empty(),
            "{response:?}"
        );
        assert!(
            texts
                .iter()
                .all(|text| response.errors[name].contains(text)),
            "{response:?}"
        );
    }
    let payload = SetVariableRequest {
        binary_value: b"x".to_vec().into(),
        ..set("x", Some(raw::integer(1)))
    };
    assert_refused(
        node.set_variable(payload).await,
        Code::InvalidArgument,
        &["payload", "hint: "],
    );
    let version = SetVariableRequest {
        expected_version: -1,
        ..set("x", Some(raw::integer(1)))
    };
    assert_refused(
        node.set_variable(version).await,
        Code::InvalidArgument,
        &["expected_version is -1", "hint: "],
    );
    let version = SetVariableRequest {
        expected_version: 9,
        ..set("x", Some(raw::integer(1)))
    };
    assert_refused(
        node.set_variable(version).await,
        Code::Aborted,
        &["at version 1, not 9", "hint: "],
    );

    let unknown = ["Unknown type: dict", "float, integer, string, boolean"];
    assert_refused(
        node.register_variable(register("y", "dict")).await,
        Code::InvalidArgument,
        &unknown,
    );
    let without_value = RegisterVariableRequest {
        initial_value: None,
        ..register("y", "integer")
    };
    assert_refused(
        node.register_variable(without_value).await,
        Code::InvalidArgument,
        &["the value is missing"],
    );
    assert_refused(
        node.register_variable(register("x", "float")).await,
        Code::AlreadyExists,
        &["x exists with type integer", "hint: "],
    );
    let constraints = |json: &str| RegisterVariableRequest {
        constraints_json: json.into(),
        ..register("y", "integer")
    };
    assert_refused(
        node.register_variable(constraints("{")).await,
        Code::InvalidArgument,
        &["onstraint"],
    );
    assert_refused(
        node.register_variable(constraints("{\"min\": 5}")).await,
        Code::InvalidArgument,
        &["5"],
    );
    let long = format!("{{\"min\": 0{}}}", " ".repeat(100));
    assert_refused(
        node.register_variable(constraints(&long)).await,
        Code::InvalidArgument,
        &["constraints_bytes_max is 100"],
    );
    assert_unchanged(&cluster, &before).await;
}

#[tokio::test]
async fn requests_beyond_the_limits_are_refused() {
    let cluster = start_with_limits().await;
    let mut node = cluster.bridge(1).await;
    let create = |id: &str| InitializeSessionRequest {
        session_id: id.into(),
        ..Default::default()
    };
    node.initialize_session(create("second")).await.unwrap();
    node.register_variable(register("third", "integer"))
        .await
        .unwrap();
    let before = cluster.agree().await;

    let sessions = ["2 sessions", "sessions_max is 2", "hint: delete sessions"];
    assert_refused(
        node.initialize_session(create("more")).await,
        Code::ResourceExhausted,
        &sessions,
    );
    let variables = [
        "3 variables",
        "variables_per_session_max is 3",
        "hint: delete variables",
    ];
    assert_refused(
        node.register_variable(register("more", "integer")).await,
        Code::ResourceExhausted,
        &variables,
    );
    let metadata = BTreeMap::from([("key".to_owned(), "v".repeat(200))]);
    let large = InitializeSessionRequest {
        metadata: metadata.clone(),
        ..create("second-b")
    };
    assert_refused(
        node.initialize_session(large).await,
        Code::InvalidArgument,
        &["metadata_bytes_max is 100", "hint: "],
    );
    let large = SetVariableRequest {
        metadata,
        ..set("x", Some(raw::integer(1)))
    };
    assert_refused(
        node.set_variable(large).await,
        Code::InvalidArgument,
        &["metadata_bytes_max is 100", "hint: "],
    );
    for (seconds, text) in [
        (-1, "ttl_seconds is -1"),
        (100_000, "10000000 ms"),
        (i64::MAX, "10000000 ms"),
    ] {
        let config = SessionConfig {
            ttl_seconds: seconds,
            ..Default::default()
        };
        let request = InitializeSessionRequest {
            config: Some(config),
            ..create("ttl")
        };
        assert_refused(
            node.initialize_session(request).await,
            Code::InvalidArgument,
            &[text, "hint: "],
        );
    }
    let names = ["x", "text", "third"].map(str::to_owned);
    let updates = names
        .iter()
        .map(|name| (name.clone(), raw::integer(1)))
        .collect();
    let batch = BatchSetVariablesRequest {
        session_id: "s".into(),
        updates,
        ..Default::default()
    };
    assert_refused(
        node.set_variables(batch).await,
        Code::InvalidArgument,
        &["3 variables", "batch_variables_max is 2", "hint: "],
    );
    let batch = BatchGetVariablesRequest {
        session_id: "s".into(),
        variable_identifiers: names.into(),
        ..Default::default()
    };
    assert_refused(
        node.get_variables(batch).await,
        Code::InvalidArgument,
        &["3 variables", "batch_variables_max is 2", "hint: "],
    );
    let list = |pattern: String, page_size: i32| ListVariablesRequest {
        session_id: "s".into(),
        pattern,
        page_size,
        ..Default::default()
    };
    assert_refused(
        node.list_variables(list("*".repeat(300), 0)).await,
        Code::InvalidArgument,
        &["pattern", "256", "hint: "],
    );
    assert_refused(
        node.list_variables(list(String::new(), -1)).await,
        Code::InvalidArgument,
        &["page_size is -1", "hint: "],
    );
    // The gRPC library refuses a message that is too large, before the node reads it.
    let message = set(
        "text",
        Some(raw::any("string", json!("x".repeat(2 << 20)).to_string())),
    );
    let status = node.set_variable(message).await.unwrap_err();
    assert!(
        matches!(status.code(), Code::OutOfRange | Code::ResourceExhausted),
        "{status:?}"
    );
    assert_unchanged(&cluster, &before).await;

    // These calls are recorded in the log, so do them after the comparison.
    let call = |tool: &str, timeout: &str| ExecuteToolRequest {
        tool_name: tool.into(),
        metadata: BTreeMap::from([("timeout_ms".into(), timeout.into())]),
        ..Default::default()
    };
    assert_refused(
        node.execute_tool(call("", "1")).await,
        Code::InvalidArgument,
        &["tool_name", "1 to 256"],
    );
    assert_refused(
        node.execute_tool(call("add", "soon")).await,
        Code::InvalidArgument,
        &["timeout_ms", "hint: "],
    );
    assert_refused(
        node.execute_tool(call("add", "1000")).await,
        Code::NotFound,
        &["no tool is named \"add\"", "hint: "],
    );
    let unknown_session = ExecuteToolRequest {
        session_id: "stranger".into(),
        ..call("add", "1000")
    };
    assert_refused(
        node.execute_tool(unknown_session).await,
        Code::NotFound,
        &["Session not found"],
    );
    cluster.verify().await;
}

#[tokio::test]
async fn random_bytes_do_not_harm_a_node() {
    let cluster = start_with_limits().await;
    let before = cluster.agree().await;
    let addresses = &cluster.node_ref(1).addresses;
    let noise: [&[u8]; 4] = [
        b"GET / HTTP/1.1\r\n\r\n",
        &[0xff; 10_000],
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff\xff\xff\xff\xff\xff\xff\xff\xff",
        b"",
    ];
    for address in [&addresses.client, &addresses.peer, &addresses.http] {
        for bytes in noise {
            let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
            // The node may close the connection before it has read everything.
            let _ = stream.write_all(bytes).await;
        }
    }
    assert_unchanged(&cluster, &before).await;
}
