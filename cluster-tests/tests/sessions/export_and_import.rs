//! Export and import of sessions.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use snakepit_client::{Client, Commit, ListChange, Moment, NewSession, Registration};
use snakepit_cluster_tests::calls::{
    Calls, add_dependency, create, get, put_program, register, set, set_access, start_optimization,
};
use snakepit_cluster_tests::raw::{any, assert_refused, with_metadata};
use snakepit_cluster_tests::{Cluster, Spec};
use snakepit_proto::bridge::*;
use snakepit_proto::headers::{ARRAYS, PRINCIPAL};
use snakepit_proto::session::*;
use tonic::Code;

const METADATA: [(&str, &str); 2] = [(ARRAYS, "raw"), (PRINCIPAL, "alice")];

async fn export(node: &Calls, session: &str) -> SessionExport {
    let request = ExportSessionRequest {
        session_id: session.into(),
        ..Default::default()
    };
    node.sessions
        .clone()
        .export_session(with_metadata(request, &METADATA))
        .await
        .unwrap()
        .into_inner()
}

/// An export without the fields that an import changes.
fn without_identity(mut export: SessionExport) -> SessionExport {
    export.session_id.clear();
    (export.created_at, export.revision) = (None, 0);
    for variable in &mut export.variables {
        variable.id.clear();
        variable.version = 1;
        (variable.created_at, variable.last_updated_at) = (None, None);
    }
    for program in &mut export.programs {
        program.version = 1;
        (program.created_at, program.updated_at) = (None, None);
    }
    export
}

async fn create_session(node: &Calls) {
    let mut node = node.clone();
    let config = SessionConfig {
        ttl_seconds: 777,
        enable_caching: true,
        cache_ttl_seconds: 3,
        enable_telemetry: false,
    };
    let request = InitializeSessionRequest {
        metadata: BTreeMap::from([("team".into(), "é".into())]),
        config: Some(config),
        ..create("s")
    };
    node.bridge.initialize_session(request).await.unwrap();
    for (type_name, json) in [
        ("float", "\"NaN\""),
        ("integer", "123456789012345678901234567890"),
        ("string", "\"\\u0000\""),
        ("boolean", "true"),
        ("choice", "\"a\""),
        ("module", "\"M\""),
        ("embedding", "[1.5]"),
        ("tensor", r#"{"shape": [1, 2], "data": [1, 2]}"#),
        ("map", r#"{"z": 1.10, "a": {"__snakepit_float__": "NaN"}}"#),
        ("list", "[1,  2]"),
        ("null", "null"),
        ("bytes", ""),
    ] {
        let request = RegisterVariableRequest {
            initial_binary_value: if type_name == "bytes" {
                vec![0, 255].into()
            } else {
                Default::default()
            },
            metadata: BTreeMap::from([("source".into(), "python".into())]),
            ..register("s", type_name, type_name, json)
        };
        node.bridge.register_variable(request).await.unwrap();
    }
    for dtype in ["float16", "float32", "int8", "uint64"] {
        let description = format!(
            "{{\"type\":\"tensor\",\"dtype\":\"{dtype}\",\"shape\":[8],\"binary_format\":\"raw\"}}"
        );
        let bytes = match dtype {
            "float16" => 16,
            "float32" => 32,
            "int8" => 8,
            _ => 64,
        };
        let request = RegisterVariableRequest {
            initial_value: Some(any("tensor.binary", description)),
            // The elements include NaNs.
            initial_binary_value: vec![0xff; bytes].into(),
            constraints_json: r#"{"shape": [8], "mine": 1}"#.into(),
            ..register("s", dtype, "tensor", "")
        };
        node.bridge.register_variable(request).await.unwrap();
    }
    node.bridge
        .set_variable(set("s", "integer", 5))
        .await
        .unwrap();
    for (from, to, kind) in [
        ("map", "list", "derives"),
        ("list", "null", "requires"),
        ("map", "null", "relates"),
    ] {
        node.bridge
            .add_dependency(add_dependency("s", from, to, kind))
            .await
            .unwrap();
    }
    let rules = r#"{"read": {"principals": ["alice"]}, "write": {"tools": ["t"]}}"#;
    node.sessions
        .set_access(set_access("s", "float", rules))
        .await
        .unwrap();
    // Locks are not copied.
    node.bridge
        .start_optimization(start_optimization("s", "integer", "opt"))
        .await
        .unwrap();
    for program in ["p", "q"] {
        let metadata = BTreeMap::from([("k".into(), program.into())]);
        node.sessions
            .put_program(PutProgramRequest {
                metadata,
                ..put_program("s", program, "text")
            })
            .await
            .unwrap();
    }
    node.sessions
        .put_program(put_program("s", "q", "newer"))
        .await
        .unwrap();
}

#[tokio::test]
async fn an_import_is_complete_or_has_no_effect() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let node = cluster.calls(1);
    create_session(&node).await;
    let original = export(&node, "s").await;
    assert_eq!(
        (
            original.format,
            original.variables.len(),
            original.programs.len()
        ),
        (1, 16, 2)
    );
    assert!(
        original
            .variables
            .is_sorted_by_key(|variable| &variable.name)
    );
    assert_eq!(export(&node, "s").await, original);
    let copy = "copy";
    let request = ImportSessionRequest {
        session_id: copy.into(),
        export: Some(original.clone()),
        subject: String::new(),
        ..Default::default()
    };
    let response = node
        .sessions
        .clone()
        .import_session(request)
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        (
            response.session_id.as_str(),
            response.variables,
            response.programs
        ),
        (copy, 16, 2)
    );
    let imported = export(&node, copy).await;
    assert!(
        imported
            .variables
            .iter()
            .all(|variable| variable.version == 1 && !variable.id.is_empty())
    );
    assert_eq!(
        without_identity(imported),
        without_identity(original.clone())
    );
    // The copy has the access rules, but not the lock.
    let response = node.bridge.clone().get_variable(get(copy, "float")).await;
    assert_refused(response, Code::PermissionDenied, "float");
    node.bridge
        .clone()
        .set_variable(set(copy, "integer", 6))
        .await
        .unwrap();
    let response = node
        .sessions
        .clone()
        .export_session(ExportSessionRequest {
            session_id: "s".into(),
            ..Default::default()
        })
        .await;
    assert_refused(
        response,
        Code::PermissionDenied,
        "may not read variable float",
    );

    // An invalid import has no effect.
    let before = cluster.agree().await;
    let broken = |change: &dyn Fn(&mut SessionExport)| {
        let mut export = original.clone();
        change(&mut export);
        ImportSessionRequest {
            session_id: "broken".into(),
            export: Some(export),
            subject: String::new(),
            ..Default::default()
        }
    };
    let on = |variable: &str, kind: &str| Dependency {
        variable: variable.into(),
        kind: kind.into(),
    };
    let index_of = |export: &mut SessionExport, name: &str| {
        export
            .variables
            .iter()
            .position(|each| each.name == name)
            .unwrap()
    };
    let invalid: [(ImportSessionRequest, Code, &str); 11] = [
        (
            ImportSessionRequest {
                session_id: "s".into(),
                export: Some(original.clone()),
                subject: String::new(),
                ..Default::default()
            },
            Code::AlreadyExists,
            "session s exists",
        ),
        (
            ImportSessionRequest {
                session_id: String::new(),
                export: Some(original.clone()),
                subject: String::new(),
                ..Default::default()
            },
            Code::AlreadyExists,
            "session s exists",
        ),
        (
            ImportSessionRequest {
                session_id: "broken".into(),
                export: None,
                subject: String::new(),
                ..Default::default()
            },
            Code::InvalidArgument,
            "the export is missing",
        ),
        (
            broken(&|export| export.format = 2),
            Code::InvalidArgument,
            "format 2",
        ),
        (
            broken(&|export| export.variables.last_mut().unwrap().binary_value = vec![1].into()),
            Code::InvalidArgument,
            "data size",
        ),
        (
            broken(&|export| export.variables.push(export.variables[0].clone())),
            Code::InvalidArgument,
            "twice",
        ),
        (
            broken(&|export| export.programs.push(export.programs[0].clone())),
            Code::InvalidArgument,
            "twice",
        ),
        (
            broken(&|export| {
                let index = index_of(export, "null");
                export.variables[index].dependencies = vec![on("map", "derives")];
            }),
            Code::FailedPrecondition,
            "cycle",
        ),
        (
            broken(&|export| {
                let index = index_of(export, "null");
                export.variables[index].dependencies = vec![on("none", "derives")];
            }),
            Code::InvalidArgument,
            "none",
        ),
        (
            broken(&|export| {
                let index = index_of(export, "integer");
                export.variables[index].constraints_json = r#"{"min": 6}"#.into();
            }),
            Code::InvalidArgument,
            "below minimum 6",
        ),
        (
            broken(&|export| {
                let index = index_of(export, "float");
                export.variables[index].access_control_json = "[]".into();
            }),
            Code::InvalidArgument,
            "access_control_json",
        ),
    ];
    for (request, code, reason) in invalid {
        assert_refused(
            node.sessions.clone().import_session(request).await,
            code,
            reason,
        );
    }
    assert_eq!(cluster.agree().await.chain_head, before.chain_head);
    let response = node
        .bridge
        .clone()
        .get_session(GetSessionRequest {
            session_id: "broken".into(),
        })
        .await;
    assert_refused(response, Code::NotFound, "Session not found: broken");
    cluster.verify().await;
}

fn name(number: usize) -> String {
    format!("v{number:02}")
}

/// Create a session with 40 texts, which have up to 60,000 bytes.
async fn create_texts(client: &Client, session: &str, new: NewSession) {
    client.open_session(session, new).await.unwrap();
    for number in 0..40 {
        let text = Registration {
            name: name(number),
            type_name: "string".into(),
            value: json!(number.to_string().repeat(30_000)),
            ..Registration::default()
        };
        client.register_variable(session, text).await.unwrap();
    }
}

/// Create the list `z` with this number of items, a multiple of 50. Each item has 1,000 bytes.
async fn create_list(client: &Client, session: &str, length: usize) {
    for _ in 0..length / 50 {
        let items = ListChange {
            items: vec![json!("x".repeat(1_000)); 50],
            ..ListChange::default()
        };
        let commit = Commit::default().change_list("z", items);
        client.commit(session, commit).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_may_be_larger_than_one_change() {
    // The lowest limits for which the settings are valid.
    let spec = Spec::nodes(2)
        .set("limits.value_bytes_max", 65_536)
        .set("limits.change_bytes_max", 1_310_720);
    let cluster = Cluster::start(spec).await;
    let client = cluster.client();
    for (session, subject) in [("s", ""), ("sealed:s", "ada")] {
        let new = NewSession {
            subject: subject.into(),
            ..NewSession::default()
        };
        create_texts(&client, session, new).await;
        create_list(&client, session, 100).await;
        for number in 1..40 {
            let (from, to) = (name(number - 1), name(number));
            let added = client.add_dependency(session, &from, &to, "derives").await;
            added.unwrap();
        }
        let original = client.export_session(session).await.unwrap().value;
        let copy = format!("{session}-copy");
        // The response to the first attempt is lost.
        let import = client.clone().with_request_id(&format!("import-{session}"));
        for node in 1..=2 {
            let endpoint = cluster.endpoint(node);
            let node = import.at(&endpoint).unwrap();
            let imported = node.import_session(&copy, original.clone()).await.unwrap();
            assert_eq!(imported.value.variables, 41);
        }
        let imported = client.export_session(&copy).await.unwrap().value;
        assert_eq!(
            without_identity(imported),
            without_identity(original.clone())
        );

        // If a part is refused, nothing remains.
        let mut invalid = original;
        let last = &mut invalid.variables[0];
        last.constraints_json = r#"{"max_length": 1}"#.into();
        let refused = client.import_session("refused", invalid).await;
        assert!(refused.is_err(), "{refused:?}");
        assert!(client.get_session("refused").await.is_err());
    }
    cluster.verify().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_may_be_larger_than_one_message() {
    let spec = Spec::nodes(1)
        .set("limits.value_bytes_max", 65_536)
        .set("limits.change_bytes_max", 1_310_720)
        .set("limits.message_bytes_max", 1 << 20);
    let cluster = Cluster::start(spec).await;
    let client = cluster.client();
    let new = NewSession {
        ttl: Some(Duration::from_secs(777)),
        ..NewSession::default()
    };
    create_texts(&client, "s", new).await;
    // With the limits of this test, the list is larger than a value and a part, but not than a message.
    create_list(&client, "s", 700).await;
    let whole = ExportSessionRequest {
        session_id: "s".into(),
        ..Default::default()
    };
    let response = cluster.calls(1).sessions.export_session(whole).await;
    assert_refused(response, Code::ResourceExhausted, "does not fit");

    let original = client.export_session("s").await.unwrap();
    assert_eq!((original.variables.len(), original.more), (41, false));
    let names = |variables: &[Variable]| -> Vec<_> {
        variables.iter().map(|each| each.name.clone()).collect()
    };
    assert!(names(&original.variables).is_sorted());
    // The id of a variable ends with the position of the event that created it.
    let (_, created) = original.variables[29].id.rsplit_once('_').unwrap();
    let moment = Moment::Position(created.parse().unwrap());
    let earlier = client.export_session_at("s", moment).await.unwrap();
    assert_eq!(names(&earlier.variables), names(&original.variables[..30]));

    let parts = original
        .variables
        .chunks(10)
        .zip(0..)
        .map(|(variables, part)| {
            let export = SessionExport {
                format: 2,
                variables: variables.to_vec(),
                part,
                more: part < 4,
                ..original.value.clone()
            };
            ImportSessionRequest {
                session_id: "copy".into(),
                export: Some(export),
                subject: String::new(),
                ..Default::default()
            }
        });
    let parts: Vec<_> = parts.collect();
    let mut node = cluster.calls(1).sessions;
    for part in &parts[..4] {
        node.import_session(part.clone()).await.unwrap();
        // If no other part came, the session would end soon.
        let query = snakepit_client::SessionQuery {
            pattern: "copy".into(),
            ..Default::default()
        };
        let listed = client.find_sessions(&query, 0, "").await.unwrap();
        assert!((600..=660).contains(&listed.items[0].ttl_s));
    }
    node.import_session(parts[4].clone()).await.unwrap();
    assert_eq!(client.get_session("copy").await.unwrap().ttl_s, 777);
    let imported = client.export_session("copy").await.unwrap().value;
    assert_eq!(without_identity(imported), without_identity(original.value));

    // Parts are not added to other sessions.
    let misplaced = ImportSessionRequest {
        session_id: "s".into(),
        ..parts[1].clone()
    };
    let response = node.import_session(misplaced).await;
    assert_refused(response, Code::FailedPrecondition, "not a copy");
    cluster.verify().await;
}
