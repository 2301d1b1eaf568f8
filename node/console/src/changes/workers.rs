//! Lists workers, and restarts or drains them.

use axum::http::StatusCode;
use axum::response::Redirect;
use futures_util::future::try_join_all;
use snakepit_client::{Client, Worker, WorkerAction, merge_streams};
use snakepit_report::format::human_ms;

use crate::html::{Block, Field, Form, Page, Problem, Result, Table, Text, count, plural};
use crate::links::{link, redirect, url};
use crate::live::{self, Subject};
use crate::pages::nodes;
use crate::request::Request;

/// The fields that select workers.
const SELECTION: [&str; 3] = ["node", "pool", "worker"];
/// Maximum number of workers in the table.
const ROWS: usize = 100;
const COLUMNS: &[&str] = &[
    "Worker", "Node", "Pool", "Code", "State", "Running", "Calls", "Memory", "Age", "Action",
];

/// The selected workers. With the field `action`, the page asks whether to do this to them.
pub(crate) async fn form(request: Request) -> Result {
    let live = live::start(&request, Subject::Cluster).await?;
    let (nodes, silent) = selected(&request).await?;
    let workers = merge_streams(nodes.into_iter().flat_map(|(_, workers)| workers));
    let selection = SELECTION.map(|name| (name, request.text(name)));
    let asks = !request.text("action").is_empty();
    let columns = &COLUMNS[..COLUMNS.len() - usize::from(asks)];
    let table = Table::new("Workers", columns, workers.iter().take(ROWS).map(row));
    let note = |node| Block::note(format!("Could not list the workers on node {node}."));
    let mut blocks: Vec<_> = silent.into_iter().map(note).collect();
    blocks.push(table.or("No workers found."));
    if workers.len() > ROWS {
        let hidden = count((workers.len() - ROWS) as u64);
        blocks.push(Block::dim(format!("{hidden} are not shown.")));
    }
    let above =
        Text::link("Cluster", "/".into()) + " / " + Text::link("All workers", "/workers".into());
    if !asks || workers.is_empty() {
        let all = |label, action| {
            let fields = [&selection[..], &[("action", action)]].concat();
            link(label, "/workers", &fields)
        };
        let (restart, drain) = (all("Restart all", "restart"), all("Drain all", "drain"));
        let filter = [("event", "WorkersControlled")];
        let log = link("Earlier restarts", "/log", &filter);
        blocks.push(Block::Steps(vec![restart, drain, log]));
        let page = Page::new("Workers").above(above).live(live);
        return Ok(page.part("workers", "", blocks));
    }
    let (verb, effect) = match action(&request)? {
        WorkerAction::Drain => (
            "Drain",
            "Each worker finishes its running calls, exits, and is then replaced. In the meantime, new calls queue or \
             go to other workers.",
        ),
        _ => (
            "Restart",
            "Each worker's replacement starts first. The old worker then finishes its running calls and exits, so no \
             calls are lost.",
        ),
    };
    let title = format!("{verb} {}", plural(workers.len() as u64, "worker"));
    let action = ("action", request.text("action"));
    let fields = selection.into_iter().chain([action]);
    let fields = fields.map(|(name, value)| Field::hidden(name, value));
    blocks.insert(0, Block::plain(effect));
    blocks.push(Form::change("/workers", &title, fields).into());
    blocks.push(Block::Steps(vec![Text::link("Cancel", "/workers".into())]));
    Ok(Page::new(title).above(above).part("change", "", blocks))
}

pub(crate) async fn submit(request: Request) -> Result<Redirect> {
    let (action, pool) = (action(&request)?, request.text("pool"));
    let (nodes, silent) = selected(&request).await?;
    if nodes.is_empty() && silent.is_empty() {
        return Err(Problem::not_found("these workers have already exited"));
    }
    for (client, _) in nodes {
        let client = client.with_timeout(request.client.options().timeout);
        client
            .control_workers(action, request.text("worker"), pool)
            .await?;
    }
    if let Some(node) = silent.first() {
        let message = format!(
            "node {node} does not respond, so its workers are unchanged; hint: try again when it is back"
        );
        return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, message));
    }
    Ok(redirect(&url("/workers", &[("pool", pool)])))
}

fn action(request: &Request) -> Result<WorkerAction> {
    match request.text("action") {
        "restart" => Ok(WorkerAction::Restart),
        "drain" => Ok(WorkerAction::Drain),
        other => Err(Problem::invalid(format!(
            "action is {other:.100}; hint: use restart or drain"
        ))),
    }
}

/// The clients of the nodes that have selected workers, and these workers. Also the selected nodes that do not respond.
async fn selected(request: &Request) -> Result<(Vec<(Client, Vec<Worker>)>, Vec<u64>)> {
    let (client, node) = (request.quick_client(), request.number("node")?);
    let status = client.status().await?;
    let mut nodes = nodes::ask(&client, &status).await;
    let mut silent: Vec<_> = status.members.iter().map(|member| member.node_id).collect();
    silent.retain(|id| !nodes.contains_key(id) && (node == 0 || node == *id));
    nodes.retain(|id, _| node == 0 || node == *id);
    let matches = |name, value: &str| request.text(name).is_empty() || request.text(name) == value;
    let mut nodes = try_join_all(nodes.into_values().map(async |node| {
        let mut workers = node.client.list_workers().await?.value;
        workers.retain(|worker| matches("pool", &worker.pool) && matches("worker", &worker.id));
        Ok::<_, Problem>((node.client, workers))
    }))
    .await?;
    nodes.retain(|(_, workers)| !workers.is_empty());
    Ok((nodes, silent))
}

fn row(worker: &Worker) -> Vec<Text> {
    let node = worker.node_id.to_string();
    let actions = [("Restart", "restart"), ("Drain", "drain")].map(|(label, action)| {
        let fields = [("node", &*node), ("worker", &worker.id), ("action", action)];
        link(label, "/workers", &fields).unbroken()
    });
    let state = Text::plain(worker.state.replace('_', " ")).unbroken();
    // A place of a pool may have no process at present.
    let has_process = !worker.id.is_empty();
    vec![
        match has_process {
            true => link(&worker.id, "/log", &[("worker", &worker.id)]),
            false => Text::none(),
        },
        link(&node, "/workers", &[("node", &node)]),
        link(&worker.pool, "/workers", &[("pool", &worker.pool)]),
        crate::events::code_link(&worker.code),
        match worker.problem.as_str() {
            "" => state,
            problem => state + " " + Text::bad(problem),
        },
        Text::count(worker.running.into()),
        Text::count(worker.calls),
        Text::plain(format!("{} MiB", count(worker.rss_bytes >> 20))).number(),
        Text::plain(human_ms(worker.uptime_ms / 1_000 * 1_000)).number(),
        Text::join(actions.into_iter().filter(|_| has_process)),
    ]
}
