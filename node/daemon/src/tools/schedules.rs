//! Checks a pool's schedules against the cluster and the pool's tools. `runner::schedules` runs them.

use snakepit_machine::{JobRow, RowsExt as _};
use snakepit_pool::PoolSettings;
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::tools::ANY_TOOL;
use snakepit_schedule::{Schedules, session};

use super::Catalog;
use super::placement::candidates;
use crate::failure::Failure;
use crate::jobs::arguments::format_names;
use crate::replica::Replica;

impl Catalog {
    /// Whether a job's pool has `new_tool` but no longer the job's tool. One node is enough, because just after a rollout,
    /// the reports of the others still describe the old release.
    pub(crate) fn is_renamed(&self, job: &JobRow, new_tool: &str) -> bool {
        let [old, new] = [&*job.tool, new_tool].map(|tool| candidates(self, tool, &job.pool));
        new.iter()
            .any(|new| old.iter().all(|old| old.node != new.node))
    }
}

/// Creates the session of a pool's schedules, if it has any. Schedules never count from before their session's creation,
/// so this must precede the change of the settings. Fails if an ordinary session has the id.
pub(crate) async fn prepare_schedules(
    replica: &Replica,
    pool: &PoolSettings,
) -> Result<(), Failure> {
    if pool.schedules.is_empty() {
        return Ok(());
    }
    let context = replica.internal_context(&session::principal(&pool.name))?;
    let seed = uuid::Uuid::new_v4().simple().to_string();
    let create = session::create(&pool.name, &seed, replica.limits().ttl_max_ms);
    let (index, _) = replica.propose(&context, create).await?;
    replica.wait_until_applied(&context, index).await?;
    let id = session::id(&pool.name);
    match replica.state.rows().session(&id)? {
        Some(row) if session::is_ordinary(&row) => Err(Failure::Refused(format!(
            "the runs of schedules would be kept in {id}, but an ordinary session has this id; hint: delete that session, or rename the pool"
        ))),
        _ => Ok(()),
    }
}

/// Why a pool with these tools can't run one of its schedules. Without workers, or with a wildcard adapter, nothing
/// can be checked.
pub(super) fn find_unrunnable(schedules: &Schedules, tools: &[ToolSpec]) -> Option<String> {
    if tools.is_empty() || tools.iter().any(|spec| spec.name == ANY_TOOL) {
        return None;
    }
    schedules.iter().find_map(|(name, schedule)| {
        let tool = &schedule.tool;
        let Some(spec) = tools.iter().find(|spec| spec.name == *tool) else {
            return Some(format!(
                "schedule {name} names the tool {tool}, which the pool doesn't have; hint: its tools are {}",
                format_names(tools.iter().map(|spec| &spec.name))
            ));
        };
        let required = spec.parameters.iter().find(|parameter| parameter.required)?;
        Some(format!(
            "schedule {name} passes no arguments, but the tool {tool} needs one for {}; hint: give the parameter a default",
            required.name
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_adapter_can_run_any_schedule() {
        let declared = r#"{"nightly": {"tool": "report", "cron": "0 2 * * *"}}"#;
        let schedules = serde_json::from_str(declared).unwrap();
        let tools = ["other", ANY_TOOL].map(|name| ToolSpec {
            name: name.into(),
            ..ToolSpec::default()
        });
        assert_eq!(find_unrunnable(&schedules, &tools), None);
        assert!(find_unrunnable(&schedules, &tools[..1]).is_some());
    }
}
