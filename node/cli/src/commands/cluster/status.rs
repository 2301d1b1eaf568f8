//! `snakepit cluster status`: shows the status of all nodes.

use std::time::Duration;

use serde_json::{Value as Json, json};
use snakepit_admin::status::{NodeStatus, check_service, fetch, statuses};
use snakepit_admin::{capacity, problems, uploads, wait};
use snakepit_client::{ClientError, StatusResponse};
use snakepit_evidence::removal;
use snakepit_machine::Removal;
use snakepit_report::format::human_ms;

use crate::input::duration;
use crate::output::{Cell, Column, Tone, line, warn_of_pauses};
use crate::shared::local_cluster::ClusterDir;
use crate::{Context, Error, Result, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Wait up to this long for all nodes to respond, catch up and start their workers
    #[arg(long, value_parser = duration, value_name = "TIME")]
    wait: Option<Duration>,
    #[command(flatten)]
    cluster: ClusterDir,
}

pub(super) const COLUMNS: &[Column<NodeStatus>] = &[
    ("node", "node", |n| match n.id {
        0 => Cell::toned("?", Tone::Number).with_json(0),
        id => Cell::number(id),
    }),
    ("role", "role", |n| match (&n.status, n.pid) {
        (Some(status), _) => Cell::state(&status.role, &["leader"], &["candidate"]),
        (None, None) if n.is_local => Cell::toned("down", Tone::Bad).with_json(()),
        (None, None) if n.is_unasked => Cell::toned("not asked", Tone::Plain).with_json(()),
        // It may be up on another machine, or at an address that this machine does not know.
        (None, _) => Cell::toned("no answer", Tone::Bad).with_json(()),
    }),
    ("behind", "behind", |n| {
        n.behind.map_or_else(Cell::none, Cell::number)
    }),
    ("term", "term", |n| number(n, |s| s.term)),
    ("applied", "applied_index", |n| {
        number(n, |s| s.applied_index)
    }),
    ("events", "position", |n| number(n, |s| s.position)),
    ("chain head", "chain_head", |n| {
        cell(n, |s| Cell::hash(&s.chain_head))
    }),
    ("version", "version", |n| {
        cell(n, |s| {
            let text = format!("{} ({})", s.version, s.machine_version);
            Cell::text(text).with_json(s.version.as_str())
        })
    }),
    ("sessions", "sessions", |n| number(n, |s| s.sessions)),
    ("workers", "workers", |n| {
        cell(n, |s| {
            Cell::text(format!("{}/{}", s.workers_ready, s.workers)).with_json(s.workers)
        })
    }),
    ("disk free", "disk_free_bytes", |n| {
        cell(n, |s| {
            Cell::number(format!("{} GiB", s.disk_free_bytes >> 30)).with_json(s.disk_free_bytes)
        })
    }),
    ("", "disk_used_bytes", |n| {
        json(n, |s| json!(s.disk_used_bytes))
    }),
    ("", "pinned_bytes", |n| json(n, pinned_bytes)),
    ("", "limits", |n| {
        cell(n, |s| {
            let limits = s.limits.iter().map(|limit| {
                let usage = json!({"used": limit.used, "max": limit.max, "near": limit.is_near});
                (limit.name.clone(), usage)
            });
            Cell::json(limits.collect::<serde_json::Map<_, _>>())
        })
    }),
    ("client", "client", |n| Cell::text(&n.client)),
    ("metrics", "http", |n| match n.http.as_str() {
        "" => Cell::text(""),
        http => Cell::text(format!("http://{http}")).with_json(http),
    }),
    ("web", "web", |n| {
        n.web().map_or_else(Cell::none, |web| {
            Cell::text(format!("http://{web}")).with_json(web)
        })
    }),
    ("uptime", "uptime_ms", |n| {
        cell(n, |s| Cell::duration(s.uptime_ms))
    }),
    ("history", "history", |n| {
        let history = n.status.as_ref().and_then(|s| s.history.as_ref());
        let id = history.and_then(|history| history.ids.last());
        id.map_or_else(Cell::none, Cell::text)
    }),
    ("missing", "missing", |n| {
        cell(n, |s| {
            let missing = s.missing.unwrap_or_default();
            Cell::toned(missing.all(), Tone::Bad).with_json(json!({
                "keys": missing.keys,
                "segments": missing.segments,
                "lost_keys": missing.lost_keys,
                "lost_segments": missing.lost_segments,
            }))
        })
    }),
    ("change", "change", |n| Cell::text(&n.change)),
    ("", "up", |n| Cell::json(n.status.is_some())),
    ("", "unready_reason", |n| {
        json(n, |s| s.unready_reason.clone())
    }),
    ("", "unreachable_nodes", |n| {
        json(n, |s| s.unreachable_nodes.clone())
    }),
    ("", "refuses_writes", |n| json(n, |s| s.refuses_writes)),
    ("", "jobs_paused", |n| {
        cell(n, |s| {
            Cell::json(s.jobs_paused || s.jobs_paused_nodes.contains(&s.node_id))
        })
    }),
    ("", "pid", |n| Cell::json(n.pid)),
    ("", "cluster_id", |n| cell(n, |s| Cell::text(&s.cluster_id))),
    ("", "machine_version", |n| json(n, |s| s.machine_version)),
    ("", "clock_offset_ms", |n| {
        // A node that has not joined does not know the cluster's time.
        cell(n, |s| match s.members.is_empty() {
            true => Cell::none(),
            false => Cell::json(s.clock_offset_ms),
        })
    }),
    ("", "leader", |n| json(n, |s| s.leader_id)),
    ("", "last_log_index", |n| json(n, |s| s.last_log_index)),
    ("", "committed_index", |n| json(n, |s| s.committed_index)),
    ("", "snapshot_index", |n| json(n, |s| s.snapshot_index)),
    ("", "purged_index", |n| json(n, |s| s.purged_index)),
    ("", "backup_ms", |n| json(n, |s| s.backup_ms)),
    ("", "backup_position", |n| json(n, |s| s.backup_position)),
    ("", "archive", |n| {
        let archive = n.status.as_ref().and_then(|s| s.archive.as_ref());
        archive.map_or_else(Cell::none, |archive| {
            Cell::json(json!({
                "url": archive.url,
                "interval_s": archive.interval_s,
                "position": archive.position,
                "lag_ms": archive.lag_ms,
                "problem": archive.problem,
            }))
        })
    }),
    ("", "dropped_position", |n| json(n, |s| s.dropped_position)),
    ("", "dropping_problem", |n| {
        cell(n, |s| Cell::json(s.dropping_problem.as_str()))
    }),
    ("", "lost_events", |n| {
        cell(n, |s| {
            let lost = s.lost_events.iter().map(|loss| {
                json!({"first": loss.first, "last": loss.last, "accepted": loss.is_accepted})
            });
            Cell::json(Vec::from_iter(lost))
        })
    }),
    ("", "workers_ready", |n| json(n, |s| s.workers_ready)),
];

/// Only a cluster with removed history has this field.
const REMOVALS: Column<NodeStatus> = ("", "removals", |n| {
    cell(n, |s| Cell::json(json!(removals_of(s))))
});

fn removals_of(status: &StatusResponse) -> &[Removal] {
    status.history.as_ref().map_or(&[], |it| &it.removals)
}

/// Titles of the columns that `status` shows without `--wide`.
const LISTED: [&str; 10] = [
    "node",
    "role",
    "behind",
    "sessions",
    "workers",
    "disk free",
    "version",
    "client",
    "uptime",
    "change",
];

pub(super) async fn run(context: &Context, args: &Args) -> Result {
    let (client, known) = args.cluster.connect(context)?;
    let are_named = context.names_endpoints();
    let (nodes, missing) = match args.wait {
        Some(limit) => wait::until_complete(&client, &known, are_named, limit).await,
        None => (fetch(&client, &known, are_named).await, None),
    };
    if !nodes.iter().any(|node| node.status.is_some()) {
        let mut refusals = nodes.iter().filter_map(|node| node.refusal.clone());
        if let Some(denied) = refusals.find(|error| matches!(error, ClientError::Denied(_))) {
            return Err(denied.into());
        }
        context.table_of(&LISTED, COLUMNS, &nodes)?;
        let error = match nodes.iter().find_map(|node| node.refusal.as_ref()) {
            Some(other) => Error::unavailable(other.message()),
            None => Error::unavailable("no node answers"),
        };
        return Err(
            error.hint("start a cluster with `snakepit cluster up`, or set --endpoints or --dir")
        );
    }
    let removals = statuses(&nodes).map(removals_of).find(|it| !it.is_empty());
    let columns = [COLUMNS, removals.map(|_| REMOVALS).as_slice()].concat();
    context.table_of(&LISTED, &columns, &nodes)?;
    for record in removals
        .into_iter()
        .flatten()
        .filter(|_| !context.is_json())
    {
        line(&removal::describe(record))?;
    }
    if let Some(usage) = capacity::fullest_disk(&nodes).filter(|_| !context.is_json()) {
        line(&usage)?;
    }
    if let Some(pinned) = capacity::most_pinned(&nodes).filter(|_| !context.is_json()) {
        line(&pinned)?;
    }
    print_backup(context, &nodes)?;
    if let Some(progress) = uploads::progress(&nodes).filter(|_| !context.is_json()) {
        line(&progress)?;
    }
    for warning in uploads::warnings(&nodes) {
        note!("warning: {}\nhint: {}", warning.problem, warning.hint);
    }
    if let Some(problem) = problems::unsupported_releases(statuses(&nodes)) {
        note!("warning: {problem}\nhint: {}", problems::UNSUPPORTED_HINT);
    }
    if let Some(problem) = problems::two_histories(&nodes) {
        return Err(Error::failed(problem).hint(problems::HISTORIES_HINT));
    }
    let unhealthy = [problems::unready(&nodes), problems::broken_links(&nodes)].concat();
    for problem in &unhealthy {
        note!("warning: {problem}");
    }
    if !unhealthy.is_empty() {
        note!("hint: {}", problems::UNREADY_HINT);
    }
    let lacks = problems::missing(&nodes);
    for (problem, _) in &lacks {
        note!("warning: {problem}");
    }
    if lacks.iter().any(|(_, is_lost)| *is_lost) {
        note!("hint: {}", problems::LOST_HINT);
    }
    for limit in capacity::near_limits(&nodes) {
        note!("warning: {}\nhint: {}", limit.problem, limit.hint);
    }
    let disks = capacity::low_disks(&nodes).into_iter();
    let mut disks: Vec<_> = disks.map(|disk| disk.problem).collect();
    if problems::are_disks_full(&nodes) {
        disks.push(
            "the cluster is rejecting writes, because too many voters have full disks".into(),
        );
    }
    for problem in &disks {
        note!("warning: {problem}");
    }
    if !disks.is_empty() {
        note!("hint: {}", capacity::DISK_HINT);
    }
    warn_of_pauses(&problems::pauses(&nodes));
    if let Some(missing) = missing {
        let message = format!("the cluster is not fully ready: {missing}");
        return Err(Error::unavailable(message));
    }
    check_service(&client).await?;
    // The read may have waited for an election, so the first answers may be outdated.
    if !unhealthy.is_empty()
        && let Some(problem) =
            problems::stuck_writes(&nodes, &fetch(&client, &known, are_named).await)
    {
        return Err(Error::unavailable(problem));
    }
    Ok(())
}

/// Programs get every holder, even if it has pinned nothing.
fn pinned_bytes(status: &StatusResponse) -> Json {
    let mut all =
        json!({"open_jobs": 0, "failed_jobs": 0, "cancelled_jobs": 0, "subjects": 0, "other": 0});
    for (holder, bytes) in &status.pinned_bytes {
        all[holder] = json!(bytes);
    }
    all
}

/// Say how old the last backup is, if there is one.
fn print_backup(context: &Context, nodes: &[NodeStatus]) -> Result {
    match statuses(nodes).max_by_key(|status| status.backup_ms) {
        Some(status) if status.backup_ms > 0 && !context.is_json() => {
            let age = human_ms(snakepit_client::clock::now_ms().saturating_sub(status.backup_ms));
            let position = status.backup_position;
            line(&format!(
                "the last backup is {age} old and ends with event {position}"
            ))
        }
        _ => Ok(()),
    }
}

/// A value of the status; a dash if the node does not answer.
fn cell(node: &NodeStatus, value: fn(&StatusResponse) -> Cell) -> Cell {
    node.status.as_ref().map_or_else(Cell::none, value)
}

fn number(node: &NodeStatus, value: fn(&StatusResponse) -> u64) -> Cell {
    let number = node.status.as_ref().map(value);
    number.map_or_else(Cell::none, Cell::number)
}

fn json<T: Into<Json>>(node: &NodeStatus, value: fn(&StatusResponse) -> T) -> Cell {
    Cell::json(node.status.as_ref().map(value))
}
