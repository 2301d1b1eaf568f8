//! How open pages learn about changes. A page has a version, and its script asks for the present one three times a second.
//! If they differ, it gets the page again.
//!
//! A stream of events would need a connection for each tab, and browsers open only six to one host.

use axum::Json;
use serde_json::{Value, json};
use snakepit_client::{Client, EventQuery, StatusResponse};

use crate::html::{Live, Result};
use crate::links::url;
use crate::request::{Host, Request};

/// The state of nodes and workers is not in the log, so its pages have a new version after this time.
const NODES_INTERVAL_MS: u64 = 2_000;

/// What a page depends on.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    /// All events.
    Log,
    /// All events, and the state of the nodes.
    Cluster,
    /// The events of one session.
    Session(&'a str),
    /// The events of one session, and the progress of its jobs, which only their nodes know.
    Jobs(&'a str),
}

/// The version of a page. Call this before the page reads anything, so that it misses no change.
pub(crate) async fn start(request: &Request, subject: Subject<'_>) -> Result<Live> {
    let client = request.quick_client();
    let version = version(&client, &client.status().await?, subject).await;
    let url = match subject {
        Subject::Log => url("/version", &[]),
        Subject::Cluster => url("/version", &[("of", "cluster")]),
        Subject::Session(id) => url("/version", &[("session", id)]),
        Subject::Jobs(id) => url("/version", &[("of", "jobs"), ("session", id)]),
    };
    Ok(Live { url, version })
}

/// The present version, and the addresses at which other nodes serve the console.
pub(crate) async fn poll(request: Request) -> Result<Json<Value>> {
    let subject = match (request.text("of"), request.text("session")) {
        ("cluster", _) => Subject::Cluster,
        (_, "") => Subject::Log,
        ("jobs", id) => Subject::Jobs(id),
        (_, id) => Subject::Session(id),
    };
    let client = request.quick_client();
    let status = client.status().await?;
    let others = status.members.iter().filter(|member| {
        request.host == Host::Node
            && member.node_id != status.node_id
            && !member.web_address.is_empty()
    });
    let others: Vec<_> = others
        .map(|member| json!({"node": member.node_id, "host": member.web_address}))
        .collect();
    let version = version(&client, &status, subject).await;
    Ok(Json(json!({"version": version, "others": others})))
}

async fn version(client: &Client, status: &StatusResponse, subject: Subject<'_>) -> String {
    let interval = status.uptime_ms / NODES_INTERVAL_MS;
    match subject {
        Subject::Log => status.position.to_string(),
        Subject::Cluster => format!("{}.{interval}", status.position),
        Subject::Session(id) => last_event(client, status, id).await.to_string(),
        Subject::Jobs(id) => format!("{}.{interval}", last_event(client, status, id).await),
    }
}

/// The position of the newest event of a session.
async fn last_event(client: &Client, status: &StatusResponse, session: &str) -> u64 {
    let query = EventQuery::of_session(session).with_limit(1);
    // Without the right to read events, any event may be one of this session.
    let newest = client.newest_events(query).await;
    let position = newest.map(|(events, _)| events.first().map_or(0, |event| event.position));
    position.unwrap_or(status.position)
}
