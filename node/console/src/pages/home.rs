//! The cluster: its nodes, its pools, its last hour, and its sessions.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use snakepit_client::{Client, ClientError, EventQuery, Session, SessionQuery, StatusResponse};

use super::nodes::{self, Node};
use super::{ROWS, activity, jobs};
use crate::events;
use crate::html::{Block, Field, Form, Input, Page, Result, Table, Text, plural};
use crate::links::{self, url};
use crate::live::{self, Subject};
use crate::request::Request;

/// Number of the newest events in which sessions are searched, and maximum number of these sessions.
const RECENT_EVENTS: u64 = 100;
const RECENT_SESSIONS: usize = 8;

pub(crate) async fn page(request: Request) -> Result {
    let live = live::start(&request, Subject::Cluster).await?;
    // This page is needed most when the cluster has no majority.
    let client = request.quick_client();
    let status = client.status().await?;
    let cluster = async {
        let nodes = nodes::ask(&client, &status).await;
        let (pools, charts, facts) = tokio::join!(
            nodes::pools(&nodes),
            activity::charts(&nodes),
            facts(&status, &nodes)
        );
        (
            facts,
            charts,
            nodes::table(&status, &nodes, &pools),
            nodes::pool_table(&pools),
        )
    };
    let ((facts, charts, nodes, pools), sessions, recent) =
        tokio::join!(cluster, sessions(&client, &request), recent(&client));
    let search = Field::new("search", "Id", request.text("search"), Input::Line).hint("order-*");
    Ok(Page::new("Cluster")
        .live(live)
        .part("facts", "", facts)
        .part("activity", "", [charts])
        .part("nodes", "Nodes and pools", [nodes, pools])
        .part(
            "search",
            "Sessions",
            [Form::search("/", "Search", [search]).into()],
        )
        .part("recent", "", recent)
        .part(
            "sessions",
            "",
            sessions.unwrap_or_else(|error| vec![Block::problem(&error)]),
        ))
}

async fn facts(status: &StatusResponse, nodes: &BTreeMap<u64, Node>) -> Vec<Block> {
    let (answering, members) = (nodes.len(), status.members.len());
    let answers = Text::plain(format!("{answering} of {members} responding"));
    let mut facts = vec![
        (
            "Nodes",
            answers.class(if answering < members { "bad" } else { "" }),
        ),
        ("Sessions", Text::count(status.sessions)),
        (
            "Log",
            Text::link(plural(status.position, "event"), "/log".into()),
        ),
    ];
    facts.extend(agreement(nodes).await.map(|text| ("Node logs", text)));
    facts.extend([
        (
            "Last backup",
            if status.backup_ms > 0 {
                Text::time(status.backup_ms)
            } else {
                Text::plain("none")
            },
        ),
        ("Release", Text::plain(&status.version)),
        ("Id", Text::plain(&status.cluster_id).code()),
    ]);
    let voters = status.members.iter().filter(|member| member.voter);
    let (up, down): (Vec<_>, Vec<_>) =
        voters.partition(|member| nodes.contains_key(&member.node_id));
    let has_leader = nodes.values().any(|node| node.status.role == "leader");
    let note = (up.len() <= down.len() || !has_leader).then(|| {
        let note = "The console cannot reach a leader that has a quorum. Without one, the cluster cannot serve reads or writes.";
        Block::Note(Text::plain(note))
    });
    let notes = note.into_iter().chain(jobs::pauses(status));
    notes.chain([Block::Facts(facts)]).collect()
}

/// Whether all nodes have the same events, as far as all have them. `None` if the user may not know.
async fn agreement(nodes: &BTreeMap<u64, Node>) -> Option<Text> {
    let size = nodes
        .values()
        .map(|node| node.status.position)
        .min()
        .filter(|size| *size > 0)?;
    let heads = try_join_all(nodes.values().map(|node| node.client.checkpoint(size)))
        .await
        .ok()?;
    Some(match heads.iter().all(|head| head.root == heads[0].root) {
        true if heads.iter().any(|head| head.note.is_empty()) => Text::plain("equal"),
        true => Text::plain("equal and signed"),
        false => Text::bad("different: run snakepit log verify"),
    })
}

/// The sessions with the newest events. The list of all sessions is sorted by id.
async fn recent(client: &Client) -> Option<Block> {
    let query = EventQuery::default().with_limit(RECENT_EVENTS);
    let mut ids = Vec::new();
    for event in events::newest(client, query).await.ok()?.0 {
        if !event.session_id.is_empty()
            && !ids.contains(&event.session_id)
            && ids.len() < RECENT_SESSIONS
        {
            ids.push(event.session_id);
        }
    }
    let links = ids.iter().map(|id| Text::link(id, links::session(id, 0)));
    (!ids.is_empty()).then(|| Block::Text(Text::dim("Last changed: ") + Text::join(links)))
}

async fn sessions(
    client: &Client,
    request: &Request,
) -> std::result::Result<Vec<Block>, ClientError> {
    let (search, after) = (request.text("search").trim(), request.text("after"));
    let find = async |pattern: String| {
        let query = SessionQuery {
            pattern,
            ..SessionQuery::default()
        };
        let page = client.find_sessions(&query, ROWS, after).await?.value;
        Ok::<_, ClientError>((page, query.pattern))
    };
    let is_pattern = search.is_empty() || search.contains(['*', '?']);
    let (mut page, mut pattern) = find(if is_pattern {
        search.to_owned()
    } else {
        format!("{search}*")
    })
    .await?;
    if page.items.is_empty() && !is_pattern {
        // This reads all sessions, so it comes second.
        (page, pattern) = find(format!("*{search}*")).await?;
    }
    let columns = [
        "Session",
        "Variables",
        "Changes",
        "Created",
        "Expires if idle",
    ];
    let table = Table::new("Sessions", &columns, page.items.iter().map(row));
    let step = |label, after| {
        Text::link(
            label,
            url("/", &[("search", &pattern), ("after", after)]) + "#search",
        )
    };
    let steps = [
        (!after.is_empty()).then(|| step("First sessions", "")),
        (!page.next.is_empty()).then(|| step("More sessions →", &page.next)),
        (!is_pattern && page.items.is_empty()).then(|| {
            Text::link(
                "It may have expired or been deleted: view its history",
                links::session(search, 0),
            )
        }),
    ];
    Ok(vec![
        table.or("No sessions found."),
        Block::Steps(steps.into_iter().flatten().collect()),
    ])
}

fn row(session: &Session) -> Vec<Text> {
    vec![
        Text::link(&session.id, links::session(&session.id, 0)),
        Text::count(session.variables),
        Text::count(session.updates),
        Text::time(session.created_ms),
        Text::time(session.expires_ms),
    ]
}
