//! Clients that overload a node: it still serves other clients.

use std::collections::BTreeMap;
use std::fs;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::Frame;
use snakepit_client::Registration;
use snakepit_cluster_tests::calls::{create, register};
use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_proto::bridge::bridge_service_client::BridgeServiceClient;
use snakepit_proto::bridge::{PingRequest, WatchVariablesRequest};
use snakepit_proto::cluster::audit_client::AuditClient;
use snakepit_proto::cluster::{DigestRequest, ReadRowsRequest};
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::codegen::http::Request;
use tonic::transport::Channel;

const MIB: usize = 1 << 20;

/// A message that is never completed.
struct IncompleteMessage {
    remaining_mib: usize,
}

impl http_body::Body for IncompleteMessage {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.remaining_mib == 0 {
            return Poll::Pending;
        }
        let mut frame = vec![0; MIB];
        if self.remaining_mib == SENT_MIB {
            // The header of a gRPC message: not compressed, with its length.
            frame[1..5].copy_from_slice(&u32::try_from(60 * MIB).unwrap().to_be_bytes());
        }
        self.remaining_mib -= 1;
        Poll::Ready(Some(Ok(Frame::data(frame.into()))))
    }
}

const SENT_MIB: usize = 40;

fn resident_mib(pid: u32) -> usize {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kib = line.unwrap().split_whitespace().nth(1).unwrap();
    kib.parse::<usize>().unwrap() / 1_024
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_streams_do_not_block_other_requests() {
    const STREAMS: usize = 40;
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let client = cluster.client();
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();
    // More data than the buffers of a connection hold.
    let registered = (0..500).map(|number| {
        let registration = Registration {
            name: format!("v{number}"),
            type_name: "string".into(),
            value: "x".repeat(32 << 10).into(),
            ..Registration::default()
        };
        client.register_variable("s", registration)
    });
    futures_util::future::try_join_all(registered)
        .await
        .unwrap();

    let address = format!("http://{}", cluster.endpoint(1).authority());
    let address = Channel::from_shared(address).unwrap();
    let mut flood = AuditClient::new(address.connect_lazy());
    let mut unread = Vec::new();
    let mut refused = 0;
    for _ in 0..STREAMS {
        match flood.read_rows(ReadRowsRequest {}).await {
            Ok(rows) => unread.push(rows),
            Err(status) => {
                assert_eq!(status.code(), tonic::Code::ResourceExhausted, "{status}");
                refused += 1;
            }
        }
    }
    assert!(refused > STREAMS / 2, "{refused}");
    client.get_session("s").await.unwrap();
    // Use a new connection, because the buffers of the other one are full.
    let mut audit = AuditClient::new(address.connect_lazy());
    let digest = audit.digest(DigestRequest::default()).await.unwrap();
    assert!(digest.into_inner().rows > 500);
    drop(unread);
    eventually("rows are read again", || {
        let mut audit = audit.clone();
        async move { audit.read_rows(ReadRowsRequest {}).await }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incomplete_requests_do_not_fill_the_memory() {
    let spec = Spec::nodes(1).set("limits.received_bytes_max", 64 * MIB);
    let mut cluster = Cluster::start(spec).await;
    let before = resident_mib(cluster.node(1).pid());
    let client = cluster.client();
    client
        .create_session("s", None, BTreeMap::new())
        .await
        .unwrap();

    let address = format!("http://{}", cluster.endpoint(1).authority());
    let channel = Channel::from_shared(address).unwrap().connect_lazy();
    let mut floods = JoinSet::new();
    for _ in 0..30 {
        let mut channel = channel.clone();
        floods.spawn(async move {
            let request = Request::post("/snakepit.bridge.BridgeService/SetVariable")
                .header("content-type", "application/grpc")
                .header("te", "trailers")
                .body(Body::new(IncompleteMessage {
                    remaining_mib: SENT_MIB,
                }))
                .unwrap();
            std::future::poll_fn(|context| channel.poll_ready(context))
                .await
                .unwrap();
            channel.call(request).await.map(|answer| {
                let status = Status::from_header_map(answer.headers());
                status.map(|status| status.code())
            })
        });
    }
    // Most requests are refused, so that their memory is free again.
    let mut refused = 0;
    while refused < 20 {
        let answer = tokio::time::timeout(Duration::from_secs(30), floods.join_next()).await;
        let code = answer.expect("it is refused").unwrap().unwrap().unwrap();
        assert_eq!(code, Some(tonic::Code::ResourceExhausted));
        refused += 1;
        client.get_session("s").await.unwrap();
    }
    let growth = resident_mib(cluster.node(1).pid()).saturating_sub(before);
    assert!(growth < 400, "{growth} MiB");
    floods.shutdown().await;
    eventually("large requests are accepted again", || async {
        let text = "x".repeat(3 * MIB);
        let registration = Registration {
            name: "v".into(),
            type_name: "string".into(),
            value: text.into(),
            ..Registration::default()
        };
        client.register_variable("s", registration).await
    })
    .await;
}

#[tokio::test]
async fn cancelled_requests_do_not_end_the_others_of_their_connection() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let mut bridge = BridgeServiceClient::new(cluster.channel(1).await);
    bridge.initialize_session(create("s")).await.unwrap();
    let watch = WatchVariablesRequest {
        session_id: "s".into(),
        ..WatchVariablesRequest::default()
    };
    let mut changes = bridge.watch_variables(watch).await.unwrap().into_inner();
    // The client must send both the requests and their cancellation before the node accepts the requests. The node allows
    // 1,024 such requests, however slow it is.
    for round in 0..10 {
        let mut requests = JoinSet::new();
        for _ in 0..100 {
            let mut bridge = bridge.clone();
            requests.spawn(async move { bridge.ping(PingRequest::default()).await });
        }
        for _ in 0..round {
            tokio::task::yield_now().await;
        }
        requests.shutdown().await;
    }
    let variable = register("s", "x", "integer", "1");
    bridge.register_variable(variable).await.unwrap();
    let change = changes.message().await.unwrap().unwrap();
    assert_eq!(change.variable.unwrap().name, "x");
}
