//! The calls that run now, and those that have ended, with filters.

use std::cmp::Reverse;

use futures_util::future::join_all;
use snakepit_client::{CallCursor, CallQuery, ListedCall};

use super::{
    ROWS, UNFINISHED_SEARCH, call, nodes, older_link, removed_history, session_pattern, time_zone,
};
use crate::events::{call_link, who};
use crate::html::{Block, Field, Form, Page, Problem, Result, Table, Text};
use crate::links::{field, link, session_link};
use crate::live::{self, Subject};
use crate::request::Request;

const FILTERS: [&str; 4] = ["outcome", "tool", "session", "user"];
/// Maximum number of requests for one page. Each returns only a few hundred events, whatever their outcomes.
const SEARCHES_MAX: usize = 4;
const COLUMNS: &[&str] = &[
    "Call", "Outcome", "Duration", "Session", "Who", "Node", "Code", "Ended",
];

pub(crate) async fn page(request: Request) -> Result {
    let page = search(&request).await;
    page.map_err(|problem| problem.with_form(filters(&request)))
}

async fn search(request: &Request) -> Result {
    let [outcome, tool, session, user] = FILTERS.map(|name| request.filter(name));
    if !outcome.is_empty() && ListedCall::outcomes().all(|known| known != outcome) {
        return Err(Problem::invalid(format!(
            "outcome is {outcome:.100}; hint: choose one of the outcomes on the Calls page"
        )));
    }
    let query = CallQuery {
        tool: tool.to_owned(),
        session: session.to_owned(),
        user: user.to_owned(),
        outcomes: outcome.split_whitespace().map(str::to_owned).collect(),
        since_ms: 0,
    };
    let from = CallCursor {
        to: request.number("to")?,
        skip: usize::try_from(request.number("skip")?).unwrap_or(usize::MAX),
    };
    let live = live::start(request, Subject::Cluster).await?;
    let omitted = "User leaves out lost and cancelled attempts of jobs, which name no caller.";
    let omitted = (!user.is_empty()).then(|| Block::dim(omitted));
    let blocks = [filters(request).into(), time_zone()]
        .into_iter()
        .chain(omitted)
        .chain(session_pattern(request));
    let mut page = Page::new("Calls").part("filters", "", blocks);
    if from.to == 0 && query.wants_open() {
        page = page.part("open", "Now", open(request, &query).await?);
    }
    if query.wants_ended() {
        page = page.part("ended", "Ended", ended(request, &query, from).await);
    }
    Ok(if from.to == 0 { page.live(live) } else { page })
}

fn filters(request: &Request) -> Form {
    let [outcome, tool, session, user] = FILTERS.map(|name| request.filter(name));
    let fields = [
        Field::filter("outcome", "Outcome", outcome, ListedCall::outcomes()),
        Field::line("tool", "Tool", tool),
        Field::line("session", "Session", session),
        Field::line("user", "User", user),
    ];
    Form::search("/calls", "Filter", fields)
}

/// The calls that run or wait for a worker, the oldest one first.
async fn open(request: &Request, query: &CallQuery) -> Result<Vec<Block>> {
    let client = request.quick_client();
    let status = client.status().await?;
    let nodes = nodes::ask(&client, &status).await;
    let lists = join_all(nodes.values().map(|node| node.client.open_calls(query))).await;
    let mut silent: Vec<_> = status.members.iter().map(|member| member.node_id).collect();
    let (mut calls, mut hidden) = (Vec::new(), 0);
    for (id, list) in nodes.keys().zip(lists) {
        if let Ok(list) = list {
            silent.retain(|node| node != id);
            calls.extend(list.calls);
            hidden += list.left_out;
        }
    }
    calls.sort_by_key(|call| Reverse(call.duration_ms));
    hidden += calls.len().saturating_sub(ROWS as usize) as u64;
    let note = |node| Block::note(format!("Could not list the calls on node {node}."));
    let mut blocks: Vec<_> = silent.into_iter().map(note).collect();
    let rows = calls.iter().take(ROWS as usize).map(row);
    let columns = &COLUMNS[..COLUMNS.len() - 1];
    blocks.push(Table::new("Calls in progress", columns, rows).or("No calls found."));
    blocks.extend(Block::not_shown(hidden, "more call"));
    Ok(blocks)
}

/// The calls in the log, the newest one first.
async fn ended(request: &Request, query: &CallQuery, from: CallCursor) -> Vec<Block> {
    let (mut cursor, mut searches) = (from, 0);
    let found = loop {
        searches += 1;
        let search = request
            .client
            .find_ended_calls(query, ROWS as usize, cursor);
        match search.await {
            Ok(found) => match found.next {
                Some(next) if found.calls.is_empty() && searches < SEARCHES_MAX => cursor = next,
                _ => break found,
            },
            Err(error) => return vec![Block::problem(&error)],
        }
    };
    let step = |label: &str, CallCursor { to, skip }| {
        let (to, skip) = (field(to), field(skip as u64));
        let filters = FILTERS.map(|name| (name, request.filter(name)));
        let fields = [&filters[..], &[("to", &*to), ("skip", &*skip)]].concat();
        link(label, "/calls", &fields)
    };
    let (label, rows) = ("Older calls →", found.calls.len());
    let older = |next: CallCursor| older_link(label, rows, next.to, |label| step(label, next));
    let newest = (from.to > 0).then(|| step("Newest calls", CallCursor::default()));
    let table = Table::new("Finished calls", COLUMNS, found.calls.iter().map(row));
    let mut blocks = vec![
        table.or(match found.next {
            Some(_) => UNFINISHED_SEARCH,
            None => "No calls found. Pools do not record calls while their journal is off.",
        }),
        Block::steps([newest, found.next.map(older)]),
    ];
    if found.next.is_none() {
        blocks.extend(removed_history(request, query.since_ms).await);
    }
    blocks
}

fn row(call: &ListedCall) -> Vec<Text> {
    vec![
        call_link(&call.tool, &call.id, &call.session),
        call::attempt_outcome(&call.outcome, &call.error_type, call.ended_as),
        Text::duration(call.duration_ms),
        match call.session.as_str() {
            "" => Text::none(),
            session => session_link(session),
        },
        who(&call.principal, false),
        match call.node {
            0 => Text::none(),
            node => Text::count(node),
        },
        crate::events::code_link(&call.code),
        Text::time(call.ended_ms),
    ]
}
