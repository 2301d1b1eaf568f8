//! Lists of sessions with filters.

use std::collections::BTreeMap;
use std::time::Duration;

use snakepit_cluster_tests::calls::{Calls, create};
use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_proto::bridge::*;
use snakepit_proto::cluster::ListSessionsRequest;

async fn list(node: &Calls, mut request: ListSessionsRequest) -> Vec<String> {
    let mut session_ids = Vec::new();
    loop {
        let response = node
            .cluster
            .clone()
            .list_sessions(request.clone())
            .await
            .unwrap()
            .into_inner();
        session_ids.extend(
            response
                .sessions
                .into_iter()
                .map(|session| session.session_id),
        );
        if response.next_page_token.is_empty() {
            return session_ids;
        }
        request.page_token = response.next_page_token;
    }
}

#[tokio::test]
async fn sessions_are_found_with_filters() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let node = cluster.calls(1);
    let mut created_ms = Vec::new();
    for number in 0..12_usize {
        let metadata = BTreeMap::from([
            (
                "team".to_owned(),
                ["red", "blue", "green"][number % 3].to_owned(),
            ),
            ("even".to_owned(), (number % 2 == 0).to_string()),
        ]);
        let session = format!("s{number:02}");
        let request = InitializeSessionRequest {
            metadata,
            ..create(&session)
        };
        let mut bridge = node.bridge.clone();
        bridge.initialize_session(request).await.unwrap();
        let session = bridge
            .get_session(GetSessionRequest {
                session_id: session,
            })
            .await
            .unwrap()
            .into_inner();
        let created_at = session.created_at.unwrap();
        created_ms.push(
            u64::try_from(created_at.seconds * 1_000 + i64::from(created_at.nanos) / 1_000_000)
                .unwrap(),
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let names = |numbers: &[usize]| {
        numbers
            .iter()
            .map(|number| format!("s{number:02}"))
            .collect::<Vec<_>>()
    };
    let all_numbers: Vec<usize> = (0..12).collect();
    let metadata = |pairs: &[(&str, &str)]| {
        pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect::<BTreeMap<_, _>>()
    };
    for page_size in [0, 1, 5] {
        let unfiltered = || ListSessionsRequest {
            page_size,
            ..Default::default()
        };
        for (request, expected) in [
            (unfiltered(), &all_numbers[..]),
            (
                ListSessionsRequest {
                    pattern: "s1?".into(),
                    ..unfiltered()
                },
                &[10, 11],
            ),
            (
                ListSessionsRequest {
                    pattern: "*3".into(),
                    ..unfiltered()
                },
                &[3],
            ),
            (
                ListSessionsRequest {
                    pattern: "1".into(),
                    ..unfiltered()
                },
                &[],
            ),
            (
                ListSessionsRequest {
                    metadata: metadata(&[("team", "blue")]),
                    ..unfiltered()
                },
                &[1, 4, 7, 10],
            ),
            (
                ListSessionsRequest {
                    metadata: metadata(&[("team", "blue"), ("even", "true")]),
                    ..unfiltered()
                },
                &[4, 10],
            ),
            (
                ListSessionsRequest {
                    metadata: metadata(&[("none", "")]),
                    ..unfiltered()
                },
                &[],
            ),
            (
                ListSessionsRequest {
                    created_after_ms: created_ms[9],
                    ..unfiltered()
                },
                &[9, 10, 11],
            ),
            (
                ListSessionsRequest {
                    created_before_ms: created_ms[2],
                    ..unfiltered()
                },
                &[0, 1],
            ),
            (
                ListSessionsRequest {
                    created_after_ms: created_ms[2],
                    created_before_ms: created_ms[4],
                    pattern: "s0*".into(),
                    ..unfiltered()
                },
                &[2, 3],
            ),
            (
                ListSessionsRequest {
                    idle_ms_min: 3_600_000,
                    ..unfiltered()
                },
                &[],
            ),
        ] {
            assert_eq!(
                list(&node, request.clone()).await,
                names(expected),
                "{request:?}"
            );
        }
    }
    eventually("all sessions are idle", || async {
        let session_ids = list(
            &node,
            ListSessionsRequest {
                idle_ms_min: 200,
                ..Default::default()
            },
        )
        .await;
        if session_ids.len() == 12 {
            Ok(())
        } else {
            Err(session_ids)
        }
    })
    .await;
}
