//! Which pool a tool belongs to, while workers start and other processes offer tools with the same names.

use std::time::Duration;

use serde_json::json;
use snakepit_client::CallRequest;
use snakepit_cluster_tests::tools::{Lines, call, definition, run_tool, wire_request};
use snakepit_cluster_tests::{Cluster, Spec, eventually};
use snakepit_machine::Payload;
use snakepit_proto::bridge::{ExecuteToolRequest, ToolSpec};
use snakepit_proto::worker::worker_service_client::WorkerServiceClient;
use snakepit_proto::worker::{FromWorker, Hello, ToWorker, from_worker};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

/// The connection of a process that offers tools, and never answers a call.
type Offer = (mpsc::Sender<FromWorker>, Streaming<ToWorker>);

async fn offer(
    cluster: &Cluster,
    id: u64,
    name: &str,
    tools: Vec<ToolSpec>,
) -> Result<Offer, Status> {
    let hello = Hello {
        protocol: 1,
        worker_id: "process".into(),
        tools,
        slots: 8,
        offer: name.into(),
        ..Hello::default()
    };
    let (outgoing, messages) = mpsc::channel(1);
    let message = Some(from_worker::Message::Hello(hello));
    outgoing.send(FromWorker { message }).await.unwrap();
    let mut client = WorkerServiceClient::new(cluster.channel(id).await);
    let incoming = client.connect(ReceiverStream::new(messages)).await?;
    Ok((outgoing, incoming.into_inner()))
}

fn idempotent(name: &str, description: &str) -> ToolSpec {
    ToolSpec {
        name: name.into(),
        description: description.into(),
        metadata: [("idempotent".to_owned(), "true".to_owned())].into(),
        ..ToolSpec::default()
    }
}

/// Wait until a node lists a tool with this description, and with workers on these nodes.
async fn wait_for_listing(cluster: &Cluster, id: u64, name: &str, expected: (&str, &[u64])) {
    eventually("the node lists the tool", || async {
        let tools = cluster.client_of(id).list_tools().await.unwrap().value;
        let tool = tools.into_iter().find(|tool| tool.spec.name == name);
        match tool.map(|tool| (tool.spec.description, tool.nodes)) {
            Some((description, nodes)) if (description.as_str(), &nodes[..]) == expected => Ok(()),
            other => Err(other),
        }
    })
    .await;
}

/// Two nodes. Only the first one runs the pool `own`, whose workers start while the file of `gate` exists.
async fn start(gate: &Lines) -> Cluster {
    let cluster = Cluster::start(Spec::nodes(2).set_on(1, "node.labels.runs", "\"yes\"")).await;
    let settings = json!({
        "journal": "full", "placement": {"runs": "yes"}, "env": {"GATE": gate.path()}, "queue_timeout_ms": 60_000,
    });
    let definition = definition("gated", 1, settings);
    cluster.put_pool("own", &definition, &[]).await;
    cluster
}

fn open(gate: &Lines) {
    std::fs::write(gate.path(), "").unwrap();
}

/// The tools of the calls whose start is in the log, as the journal `full` demands.
async fn logged_starts(cluster: &Cluster) -> Vec<String> {
    let events = cluster.events(2).await.into_iter();
    let tools = events.filter_map(|event| match event.payload {
        Payload::CallStarted(start) => Some(start.tool),
        _ => None,
    });
    tools.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offer_does_not_change_the_tool_of_a_pool() {
    let (gate, charges) = (Lines::default(), Lines::default());
    open(&gate);
    let cluster = start(&gate).await;
    let rivals = ["charge", "greet", "pool"].map(|name| idempotent(name, "Of the offer."));
    let _offer = offer(&cluster, 2, "rival", rivals.into()).await.unwrap();
    for id in [1, 2] {
        wait_for_listing(&cluster, id, "charge", ("Charges once.", &[1, 2])).await;
    }
    let greet = ExecuteToolRequest {
        stream: true,
        ..wire_request(&call("greet", json!({})))
    };
    let greeting = cluster.bridge(2).await.execute_streaming_tool(greet).await;
    let chunk = greeting.unwrap().into_inner().message().await.unwrap();
    assert_eq!(chunk.unwrap().data, &b"\"hello\""[..]);

    // The worker dies after its effect, and the next one does not become ready.
    std::fs::remove_file(gate.path()).unwrap();
    let client = cluster.client_of(2);
    let charge = call("charge", json!({"path": charges.path()}));
    let error = client.call_tool(charge).await.unwrap_err();
    assert!(
        error.to_string().contains("died during the call"),
        "{error}"
    );
    for id in [1, 2] {
        wait_for_listing(&cluster, id, "charge", ("Charges once.", &[2])).await;
    }
    let (answer, ()) = tokio::join!(run_tool(&client, call("pool", json!({}))), async {
        let waits = |pool: &snakepit_client::Pool| pool.queued == 1;
        cluster.pool_when(1, "own", "the call waits", waits).await;
        open(&gate);
    });
    assert_eq!(answer.outcome.unwrap(), json!("own"));
    assert_eq!(charges.all(), ["charged"]);
    assert_eq!(logged_starts(&cluster).await, ["greet", "charge", "pool"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_on_any_node_wait_for_a_pool_that_starts() {
    let gate = Lines::default();
    let cluster = start(&gate).await;
    let client = cluster.client_of(2);
    let impatient = || async {
        let call = CallRequest {
            deadline: Some(Duration::from_millis(500)),
            ..call("pool", json!({}))
        };
        let error = client.call_tool(call).await.unwrap_err();
        match error.to_string().contains("pool own are still starting") {
            true => Ok(()),
            false => Err(error),
        }
    };
    eventually("the node knows that the pool starts", impatient).await;
    let (answer, ()) = tokio::join!(run_tool(&client, call("pool", json!({}))), async {
        eventually("the other call has waited too", impatient).await;
        open(&gate);
    });
    assert_eq!(answer.outcome.unwrap(), json!("own"));
    assert_eq!(logged_starts(&cluster).await, ["pool"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn offers_have_limits_and_leave_nothing_behind() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let offer = async |name: &str, tool: &str, description: &str| {
        offer(&cluster, 1, name, vec![idempotent(tool, description)]).await
    };
    let _service = offer("shared", "tool", "First.").await.unwrap();
    let guest = offer("shared", "tool", "Second.").await.unwrap();
    wait_for_listing(&cluster, 1, "tool", ("Second.", &[1])).await;
    drop(guest);
    wait_for_listing(&cluster, 1, "tool", ("First.", &[1])).await;

    let name = "n".repeat(4_097);
    let status = offer("long", &name, "").await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument, "{status}");
    let mut long = Vec::new();
    for number in 0..20 {
        let (offer_name, tool) = (format!("long{number}"), format!("{number}{}", &name[3..]));
        long.push(offer(&offer_name, &tool, "").await.unwrap());
    }
    let unknown = cluster.client().call_tool(call("nope", json!({}))).await;
    let error = unknown.unwrap_err();
    assert!(
        error.to_string().contains("known tools are 0nnn"),
        "{error}"
    );

    let large = "d".repeat(34_000_000);
    let _first = offer("large", "large", &large).await.unwrap();
    let _equal = offer("large", "large", &large).await.unwrap();
    let status = offer("other", "other", &large).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    assert!(
        status.message().contains("the limit is 67108864"),
        "{status}"
    );
    assert!(cluster.pool(1, "other").await.is_err());
    // Other nodes need the specs of both versions.
    let status = offer("large", "large", &large[1..]).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
}
