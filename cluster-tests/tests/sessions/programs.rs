//! Programs of sessions and of the cluster, on every node.

use std::collections::BTreeMap;

use snakepit_cluster_tests::calls::{Calls, clean_up, create, delete_program, put_program};
use snakepit_cluster_tests::raw::{any, assert_refused};
use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_machine::{Payload, stored};
use snakepit_proto::bridge::InitializeSessionRequest;
use snakepit_proto::session::*;
use tonic::{Code, Status};

async fn read(node: &Calls, session: &str, program: &str) -> Result<Program, Status> {
    let request = GetProgramRequest {
        session_id: session.into(),
        program_id: program.into(),
    };
    let response = node.sessions.clone().get_program(request).await?;
    Ok(response.into_inner().program.unwrap())
}

async fn list(node: &Calls, session: &str, pattern: &str, page_size: i32) -> Vec<String> {
    let (mut program_ids, mut page_token) = (Vec::new(), String::new());
    loop {
        let request = ListProgramsRequest {
            session_id: session.into(),
            pattern: pattern.into(),
            page_size,
            page_token,
        };
        let response = node
            .sessions
            .clone()
            .list_programs(request)
            .await
            .unwrap()
            .into_inner();
        assert!(page_size == 0 || response.programs.len() <= usize::try_from(page_size).unwrap());
        program_ids.extend(
            response
                .programs
                .into_iter()
                .map(|program| program.program_id),
        );
        page_token = response.next_page_token;
        if page_token.is_empty() {
            return program_ids;
        }
    }
}

#[tokio::test]
async fn programs_of_sessions_and_of_the_cluster() {
    let mut cluster = Cluster::start(Spec::nodes(1)).await;
    let mut node = cluster.calls(1);
    node.bridge.initialize_session(create("s")).await.unwrap();
    for (version, text) in (1..).zip(["one", "two", "three", "four"]) {
        for session in ["s", ""] {
            let metadata = BTreeMap::from([(format!("k{version}"), text.to_owned())]);
            let request = PutProgramRequest {
                metadata: metadata.clone(),
                expected_version: version - 1,
                ..put_program(session, "p", text)
            };
            let response = node.sessions.put_program(request).await;
            assert_eq!(response.unwrap().into_inner().version, version);
            let program = read(&node, session, "p").await.unwrap();
            assert_eq!((program.version, &program.metadata), (version, &metadata));
            assert_eq!(program.value, Some(any("string", format!("\"{text}\""))));
            assert_eq!(program.expires_at.is_some(), session.is_empty());
        }
    }
    let stale = PutProgramRequest {
        expected_version: 3,
        ..put_program("s", "p", "x")
    };
    assert_refused(
        node.sessions.put_program(stale).await,
        Code::Aborted,
        "at version 4, not 3",
    );
    let with_ttl = PutProgramRequest {
        ttl_seconds: 5,
        ..put_program("s", "p", "x")
    };
    assert_refused(
        node.sessions.put_program(with_ttl).await,
        Code::InvalidArgument,
        "ttl_seconds is for global programs",
    );
    let bytes = PutProgramRequest {
        value: Some(any("bytes", "")),
        binary_value: vec![0, 255].into(),
        ..put_program("s", "bytes", "")
    };
    node.sessions.put_program(bytes).await.unwrap();
    assert_eq!(
        read(&node, "s", "bytes").await.unwrap().binary_value,
        vec![0, 255]
    );
    for number in 0..25_usize {
        node.sessions
            .put_program(put_program("s", &format!("n{number:02}"), "x"))
            .await
            .unwrap();
    }
    let program_ids = list(&node, "s", "", 7).await;
    assert_eq!(program_ids.len(), 27);
    assert!(program_ids.is_sorted(), "{program_ids:?}");
    assert_eq!(
        list(&node, "s", "n0?", 3).await,
        (0..10)
            .map(|number| format!("n{number:02}"))
            .collect::<Vec<_>>()
    );
    assert_eq!(list(&node, "", "", 0).await, ["p"]);
    cluster.kill(&[1]);
    cluster.restart(&[1]).await;
    let mut node = cluster.calls(1);
    assert!(
        node.sessions
            .delete_program(delete_program("", "p"))
            .await
            .unwrap()
            .into_inner()
            .existed
    );
    assert!(
        !node
            .sessions
            .delete_program(delete_program("", "p"))
            .await
            .unwrap()
            .into_inner()
            .existed
    );
    // Versions start at 1 again.
    assert_eq!(
        node.sessions
            .put_program(put_program("", "p", "x"))
            .await
            .unwrap()
            .into_inner()
            .version,
        1
    );
    node.bridge
        .cleanup_session(clean_up("s", false))
        .await
        .unwrap();
    assert_refused(
        read(&node, "s", "p").await,
        Code::NotFound,
        "Session not found: s",
    );
    assert_refused(
        read(&node, "", "q").await,
        Code::NotFound,
        "Program not found: q",
    );
    node.bridge.initialize_session(create("s")).await.unwrap();
    assert_eq!(list(&node, "s", "", 0).await, Vec::<String>::new());
    cluster.verify().await;
}

#[tokio::test]
async fn programs_expire_on_every_node_after_their_last_change() {
    let cluster = Cluster::start(Spec::nodes(3)).await;
    let nodes = cluster.all_calls();
    for (node, program) in nodes.iter().zip(["short", "renewed", "long"]) {
        let ttl_seconds = if program == "long" { 600 } else { 1 };
        let request = PutProgramRequest {
            ttl_seconds,
            ..put_program("", program, "x")
        };
        node.sessions.clone().put_program(request).await.unwrap();
    }
    let request = PutProgramRequest {
        ttl_seconds: 600,
        ..put_program("", "renewed", "y")
    };
    let renewed = nodes[0]
        .sessions
        .clone()
        .put_program(request)
        .await
        .unwrap()
        .into_inner()
        .version;
    eventually("the program has expired", || async {
        match read(&nodes[0], "", "short").await {
            Ok(program) => Err(program),
            Err(status) => {
                assert_refused(
                    Err::<(), _>(status),
                    Code::NotFound,
                    "Program not found: short",
                );
                Ok(())
            }
        }
    })
    .await;
    for node in &nodes {
        assert_refused(
            read(node, "", "short").await,
            Code::NotFound,
            "Program not found: short",
        );
        assert_eq!(list(node, "", "", 0).await, ["long", "renewed"]);
        assert_eq!(read(node, "", "renewed").await.unwrap().version, renewed);
    }
    // A new program with the same name starts at version 1, even if the expiry is not in the log yet.
    let response = nodes[1]
        .sessions
        .clone()
        .put_program(put_program("", "short", "z"))
        .await
        .unwrap();
    assert_eq!(response.into_inner().version, 1);
    let expirations: Vec<_> = cluster
        .verify()
        .await
        .into_iter()
        .filter_map(|event| match event.payload {
            Payload::ProgramExpired(stored::ProgramExpired {
                program_id,
                deadline_ms,
            }) => Some((program_id, event.time_ms >= deadline_ms)),
            _ => None,
        })
        .collect();
    assert!(
        expirations.contains(&("short".into(), true)),
        "{expirations:?}"
    );
    assert!(
        expirations.iter().all(|(_, is_due)| *is_due),
        "{expirations:?}"
    );
    // A session can have the same id as a program.
    let request = InitializeSessionRequest {
        session_id: "short".into(),
        ..Default::default()
    };
    assert!(
        nodes[2]
            .bridge
            .clone()
            .initialize_session(request)
            .await
            .unwrap()
            .into_inner()
            .created
    );
}
