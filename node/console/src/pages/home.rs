//! The cluster: the jobs that need attention, its nodes and pools, its last hour, its schedules and its sessions.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use snakepit_client::{Client, ClientError, EventQuery, Session, SessionQuery, StatusResponse};
use snakepit_evidence::removal;

use super::nodes::{self, Node};
use super::{ROWS, activity, attention, jobs, schedules};
use crate::events;
use crate::html::{Block, Field, Form, Page, Result, Table, Text, plural};
use crate::links::{self, session_link, url};
use crate::live::{self, Subject};
use crate::request::Request;

/// Number of the newest events in which sessions are searched, and maximum number of these sessions.
const RECENT_EVENTS: u64 = 100;
const RECENT_SESSIONS: usize = 8;
/// Maximum number of schedules on this page.
const SCHEDULES: usize = 5;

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
        let table = nodes::table(&status, &nodes, &pools);
        (facts, charts, [table, nodes::pool_table(&pools)])
    };
    let ((facts, charts, tables), sessions, recent, overview) = tokio::join!(
        cluster,
        sessions(&client, &request),
        recent(&client),
        request.overview()
    );
    let search = Field::line("search", "Id", request.text("search")).hint("order-*");
    let search = Form::search("/", "Search", [search]);
    let sessions = sessions.unwrap_or_else(|error| vec![Block::problem(&error)]);
    Ok(Page::new("Cluster")
        .live(live)
        .part("facts", "", facts)
        .part(
            "attention",
            "Jobs that need attention",
            attention::blocks(&overview),
        )
        .part("activity", "Activity", [charts])
        .part("nodes", "Nodes and pools", tables)
        .part(
            "schedules",
            "Schedules",
            schedules::blocks(&overview, 0, SCHEDULES),
        )
        .part("search", "Sessions", [search.into()])
        .part("recent", "", recent)
        .part("sessions", "", sessions))
}

async fn facts(status: &StatusResponse, nodes: &BTreeMap<u64, Node>) -> Vec<Block> {
    let (answering, members) = (nodes.len(), status.members.len());
    let answers = Text::plain(format!("{answering} of {members} responding"));
    let answers = answers.class(if answering < members { "bad" } else { "" });
    let log = Text::link(plural(status.position, "event"), "/log".into());
    let backup = match status.backup_ms {
        0 => Text::plain("none"),
        time_ms => Text::time(time_ms),
    };
    let mut facts = vec![
        ("Nodes", answers),
        ("Sessions", Text::count(status.sessions)),
        ("Log", log),
    ];
    facts.extend(agreement(nodes).await.map(|text| ("Node logs", text)));
    let removals = status.history.iter().flat_map(|history| &history.removals);
    facts.extend(removals.map(|record| ("Removal", Text::plain(removal::describe(record)))));
    facts.extend([
        ("Last backup", backup),
        ("Release", Text::plain(&status.version)),
        ("Id", Text::plain(&status.cluster_id).code()),
    ]);
    let voters = status.members.iter().filter(|member| member.voter);
    let (up, down): (Vec<_>, Vec<_>) =
        voters.partition(|member| nodes.contains_key(&member.node_id));
    let has_leader = nodes.values().any(|node| node.status.role == "leader");
    let note = (up.len() <= down.len() || !has_leader).then(|| {
        let note = "The console cannot reach a leader that has a quorum. Without one, the cluster cannot serve reads or writes.";
        Block::note(note)
    });
    let notes = note.into_iter().chain(jobs::pauses(status));
    notes.chain([Block::Facts(facts)]).collect()
}

/// Whether any two nodes have the same events, as far as both have them. `None` if the user may not know.
async fn agreement(nodes: &BTreeMap<u64, Node>) -> Option<Text> {
    let sizes = BTreeSet::from_iter(nodes.values().map(|node| node.status.position));
    let mut verdict = None;
    for size in sizes.into_iter().filter(|size| *size > 0) {
        let holders = nodes.values().filter(|node| node.status.position >= size);
        let heads = holders.map(|node| node.client.checkpoint(size));
        let heads = try_join_all(heads).await.ok()?;
        if heads.iter().any(|head| head.root != heads[0].root) {
            return Some(Text::bad("different: run snakepit log verify"));
        }
        verdict.get_or_insert(match heads.iter().any(|head| head.note.is_empty()) {
            true => "equal",
            false => "equal and signed",
        });
    }
    verdict.map(Text::plain)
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
    let links = ids.iter().map(|id| session_link(id));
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
    let wildcard = if is_pattern { "" } else { "*" };
    let (mut page, mut pattern) = find(format!("{search}{wildcard}")).await?;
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
        let address = url("/", &[("search", &pattern), ("after", after)]);
        Text::link(label, address + "#search")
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
    Ok(vec![table.or("No sessions found."), Block::steps(steps)])
}

fn row(session: &Session) -> Vec<Text> {
    vec![
        session_link(&session.id),
        Text::count(session.variables),
        Text::count(session.updates),
        Text::time(session.created_ms),
        Text::time(session.expires_ms),
    ]
}
