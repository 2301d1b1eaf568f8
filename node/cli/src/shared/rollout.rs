//! Runs a rollout in the foreground, and prints its result.

use serde_json::json;
use snakepit_admin::releases::{Coverage, Rollout, current_schedules, schedule_changes};
use snakepit_client::Client;
use snakepit_proto::{hex, release_id};
use snakepit_report::format::counted;

use crate::input::signals;
use crate::{Context, Result, note};

pub(crate) async fn follow(
    context: &Context,
    client: &Client,
    mut rollout: Rollout<'_>,
    interrupted: impl Future<Output = ()>,
) -> Result {
    let before = current_schedules(Some(client), &rollout.pool).await?;
    let deployed = rollout.run(interrupted).await?;
    let definition = &rollout.release.definition_json;
    let changes = schedule_changes(Some(client), &rollout.pool, before, definition).await;
    for change in &changes {
        note!("{change}");
        for text in change.notes() {
            note!("{text}");
        }
    }
    tokio::select! {
        () = rollout.wait_for_job_check() => {}
        () = signals::interrupted() => {}
    }
    let has = if rollout.is_untested() { "has" } else { "runs" };
    let (pool, id) = (&rollout.pool, release_id(&rollout.release.digest));
    for node in &deployed.pending {
        rollout.warnings.add(&format!(
            "node {node} does not serve the release yet; it switches once it has caught up with the cluster"
        ));
    }
    let findings = rollout
        .job_check
        .iter()
        .flat_map(|it| &it.findings)
        .map(|it| {
            json!({
                "tool": it.tool,
                "effect": it.effect,
                "count": it.count,
                "example": it.example,
                "cause": it.cause,
                "hint": it.hint,
                "unverified": it.is_unverified,
            })
        });
    let coverage = rollout.job_check.as_ref().map(Coverage::of);
    let json = json!({
        "pool": pool,
        "release": id,
        "digest": hex(&rollout.release.digest),
        "serving_nodes": deployed.serving,
        "pending_nodes": deployed.pending,
        "warnings": rollout.warnings.messages,
        "schedule_changes": changes,
        "job_findings": rollout.job_check.is_some().then(|| findings.collect::<Vec<_>>()),
        "job_coverage": coverage.map(|it| json!({"checked": it.checked, "total": it.total})),
    });
    let nodes = counted(deployed.serving.len() as u64, "node");
    let coverage = coverage.filter(|it| it.total > 0);
    let coverage = coverage.map(|it| format!("; {it}")).unwrap_or_default();
    context.done(
        &format!("{pool} {has} release {id} on {nodes}{coverage}"),
        &json,
    )
}
