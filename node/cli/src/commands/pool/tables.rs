//! `snakepit pool ls`, `show` and `stats`: the settings of pools, and their workers and calls on each node.

use std::collections::BTreeSet;

use serde_json::{Value as Json, json};
use snakepit_admin::pools::{PoolStatus, Readiness, fetch, find};
use snakepit_client::{Circuit, Pool};
use snakepit_machine::wording::without_hint;
use snakepit_report::format::human_ms;

use super::schedules;
use crate::output::{Cell, Column, Tone, line, object, objects, print_note};
use crate::{Context, Result, note};

const POOLS: &[Column<PoolStatus>] = &[
    ("pool", "name", |p| Cell::text(&p.name)),
    ("origin", "origin", |p| Cell::text(&p.origin)),
    ("version", "version", |p| Cell::nonzero(p.version)),
    ("", "definition", |p| Cell::json(p.definition.clone())),
    ("nodes", "nodes", |p| {
        let placed = p.nodes.iter().filter(|pool| pool.placed);
        Cell::list(placed.map(|pool| pool.node_id), ",").with_json(objects(NODES, &p.nodes))
    }),
    ("ready", "", |p| match p.is_external() {
        true => Cell::number(p.ready()),
        false => ready(p.ready(), p.sum(|pool| pool.desired)),
    }),
    ("starting", "", |p| {
        Cell::number(p.sum(|pool| pool.starting))
    }),
    ("waiting", "", |p| Cell::number(p.sum(|pool| pool.waiting))),
    ("running", "", |p| Cell::number(p.sum(|pool| pool.running))),
    ("queued", "", |p| Cell::number(p.sum(|pool| pool.queued))),
    ("adapter", "", |p| {
        let code = Vec::from_iter(p.code()).join(", ");
        match p.served_by() {
            Some(user) if code.is_empty() => Cell::text(format!("served by {user}")),
            Some(user) => Cell::text(format!("served by {user}, code {code}")),
            None => setting(p.definition.get("adapter")),
        }
    }),
    ("problem", "", |p| {
        let problem = p.nodes.iter().find(|pool| !pool.problem.is_empty());
        match (problem, p.readiness()) {
            (Some(pool), _) => {
                let problem = without_hint(&pool.problem);
                Cell::toned(format!("node {}: {problem}", pool.node_id), Tone::Bad)
            }
            (None, Readiness::Starting(time)) => Cell::text(format!("starting for {time}")),
            (None, _) => Cell::none(),
        }
    }),
];

/// The status of a pool on one node.
const NODES: &[Column<Pool>] = &[
    ("pool", "pool", |p| Cell::text(&p.name)),
    ("node", "node", |p| Cell::number(p.node_id)),
    ("", "placed", |p| Cell::json(p.placed)),
    ("ready", "ready", |p| match p.placed {
        true if p.desired == 0 && p.ready > 0 => Cell::number(p.ready),
        true => ready(p.ready.into(), p.desired.into()).with_json(p.ready),
        false => Cell::toned("not placed", Tone::Dim).with_json(p.ready),
    }),
    ("", "desired", |p| Cell::json(p.desired)),
    ("starting", "starting", |p| Cell::number(p.starting)),
    ("waiting", "waiting", |p| Cell::number(p.waiting)),
    ("draining", "draining", |p| Cell::number(p.draining)),
    ("running", "running", |p| {
        Cell::number(format!("{}/{}", p.running, p.slots)).with_json(p.running)
    }),
    ("", "slots", |p| Cell::json(p.slots)),
    ("queued", "queued", |p| Cell::number(p.queued)),
    ("ok", "", |p| Cell::number(p.calls_ok)),
    ("suspended", "", |p| Cell::number(p.calls_suspended)),
    ("raised", "", |p| Cell::number(p.calls_raised)),
    ("lost", "", |p| match p.calls_lost {
        0 => Cell::number(0),
        lost => Cell::toned(lost.to_string(), Tone::Bad),
    }),
    ("refused", "", |p| Cell::number(p.calls_refused)),
    ("taken back", "", |p| Cell::number(p.calls_taken_back)),
    ("retried", "", |p| Cell::number(p.calls_retried)),
    ("", "calls", |p| {
        Cell::json(json!({
            "ok": p.calls_ok,
            "raised": p.calls_raised,
            "suspended": p.calls_suspended,
            "lost": p.calls_lost,
            "taken_back": p.calls_taken_back,
            "refused": p.calls_refused,
            "retried": p.calls_retried,
        }))
    }),
    ("queue timeouts", "queue_timeouts", |p| {
        Cell::number(p.queue_timeouts)
    }),
    ("restarts", "restarts", |p| Cell::number(p.restarts)),
    ("tainted", "tainted", |p| Cell::number(p.tainted)),
    ("", "backing_off", |p| Cell::json(p.backing_off)),
    ("", "reconnecting", |p| Cell::json(p.reconnecting)),
    ("open circuits", "circuits", |p| circuits(&p.circuits)),
    ("problem", "problem", |p| Cell::toned(&p.problem, Tone::Bad)),
    ("", "problem_log", |p| Cell::text(&p.problem_log)),
    ("", "starting_ms", |p| Cell::json(p.starting_ms)),
    ("", "tools", |p| Cell::json(p.tools.clone())),
    ("", "starvation", |p| Cell::text(&p.starvation)),
];

/// Titles of the columns that `show` shows.
const SHOWN: [&str; 9] = [
    "node", "ready", "starting", "waiting", "draining", "running", "queued", "tainted", "problem",
];

/// Titles of the columns that `ls` shows without `--wide`.
const LISTED: [&str; 8] = [
    "pool", "origin", "nodes", "ready", "running", "queued", "adapter", "problem",
];

/// Titles of the columns that `stats` shows without `--wide`.
const STATISTICS: [&str; 12] = [
    "pool",
    "node",
    "ready",
    "running",
    "queued",
    "ok",
    "suspended",
    "raised",
    "lost",
    "refused",
    "restarts",
    "open circuits",
];

/// The ready and the desired number of workers, such as `3/4`.
fn ready(ready: u64, desired: u64) -> Cell {
    let is_complete = ready >= desired;
    let tone = if is_complete { Tone::Good } else { Tone::Bad };
    Cell::toned(format!("{ready}/{desired}"), tone)
}

fn circuits(open: &[Circuit]) -> Cell {
    let texts = open.iter().map(|circuit| {
        let wait = match circuit.retry_after_ms {
            0 => String::new(),
            ms => format!(" for {}", human_ms(ms)),
        };
        format!("{} {}{wait}", circuit.tool, circuit.state)
    });
    let objects = open.iter().map(|circuit| {
        json!({
            "tool": circuit.tool,
            "state": circuit.state,
            "failures": circuit.failures,
            "retry_after_ms": circuit.retry_after_ms,
        })
    });
    let text = texts.collect::<Vec<_>>().join(", ");
    Cell::toned(text, Tone::Bad).with_json(objects.collect::<Vec<_>>())
}

/// The value of a setting. Tables have one line for each key.
fn setting(value: Option<&Json>) -> Cell {
    let text = |value: &Json| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    match value {
        None => Cell::none(),
        Some(Json::Object(table)) => {
            let lines = table
                .iter()
                .map(|(key, value)| format!("{key}={}", text(value)));
            Cell::toned(lines.collect::<Vec<_>>().join("\n"), Tone::Long)
        }
        Some(value) => Cell::text(text(value)),
    }
}

pub(super) async fn list(context: &Context) -> Result {
    let pools = fetch(&context.client()?, print_note).await?;
    context.table_of(&LISTED, POOLS, &pools)
}

pub(super) async fn show(context: &Context, name: &str) -> Result {
    let client = context.client()?;
    let pool = find(fetch(&client, print_note).await?, name)?;
    let newest = pool.nodes.iter().max_by_key(|it| it.version);
    let declared = client
        .schedules_of(&newest.cloned().unwrap_or_default())
        .await?;
    if context.is_json() {
        let mut json = object(POOLS, &pool);
        json["schedules"] = json!(objects(schedules::COLUMNS, &declared));
        return context.json(&json);
    }
    let tools: BTreeSet<_> = pool.nodes.iter().flat_map(|pool| &pool.tools).collect();

    let origin = [
        ("name", Cell::text(name)),
        ("origin", Cell::text(&pool.origin)),
    ];
    let settings = pool
        .definition
        .iter()
        .filter(|(name, _)| !["name", "schedules"].contains(&name.as_str()));
    let settings = settings.map(|(name, value)| (name.as_str(), setting(Some(value))));
    let tools = [("tools", Cell::list(tools, " "))];
    context.fields(origin.into_iter().chain(settings).chain(tools))?;
    line("")?;
    context.table_of(&SHOWN, NODES, &pool.nodes)?;
    schedules::print(context, &declared)?;
    for pool in pool.nodes.iter().filter(|it| !it.problem_log.is_empty()) {
        let (node, log) = (pool.node_id, pool.problem_log.trim_end());
        crate::output::lines(&format!(
            "\nlast output of the worker on node {node}:\n{log}"
        ))?;
    }
    Ok(())
}

pub(super) async fn stats(context: &Context, name: Option<&str>) -> Result {
    let mut pools = fetch(&context.client()?, print_note).await?;
    if let Some(name) = name {
        pools = vec![find(pools, name)?];
    }
    // Nodes that do not run a pool have no statistics of it.
    let nodes = pools.iter().flat_map(|pool| &pool.nodes);
    context.table_of(&STATISTICS, NODES, nodes.filter(|pool| pool.placed))?;
    for pool in &pools {
        if let Some((problem, hint)) = pool.starvation() {
            note!("warning: pool {}, {problem}\nhint: {hint}", pool.name);
        }
    }
    Ok(())
}
