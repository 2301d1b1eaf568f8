//! The rules of an attempt, from its job's options and the version of its tool.

use snakepit_machine::stored::JobOptions;
use snakepit_machine::{JOB_RETRIES_MAX, JobRules, Rate};
use snakepit_pool::Provider;
use snakepit_proto::bridge::Durable;

use crate::tools::is_repeatable;

/// The default timeout of an attempt.
const DEFAULT_TIMEOUT_MS: u64 = 24 * 60 * 60 * 1_000;
/// A tool may declare any timeout, but a longer one would overflow the clock.
const TIMEOUT_MS_MAX: u64 = 3_650 * DEFAULT_TIMEOUT_MS;

pub(super) fn rate_of(rules: Durable) -> Option<Rate> {
    Rate::new(rules.rate_runs, rules.rate_window_ms)
}

/// Combines a job's options with the defaults of its tool.
pub(super) fn merge_rules(tool: &Provider<'_>, options: &JobOptions) -> JobRules {
    let durable = tool.durable().unwrap_or_default();
    let retries = JOB_RETRIES_MAX.min(options.retries.unwrap_or(durable.retries));
    JobRules {
        repeatable: is_repeatable(tool.spec, options),
        retries,
        timeout_ms: match options.timeout_ms.unwrap_or(durable.timeout_ms) {
            0 => DEFAULT_TIMEOUT_MS,
            timeout_ms => timeout_ms.min(TIMEOUT_MS_MAX),
        },
        running_max: durable.running_max.into(),
        ..JobRules::default()
    }
}

#[cfg(test)]
mod tests {
    use snakepit_pool::{Journal, PoolKind};
    use snakepit_proto::bridge::ToolSpec;

    use super::*;

    fn job_rules(spec: &ToolSpec, options: JobOptions) -> JobRules {
        let tool = Provider {
            spec: Some(spec),
            kind: PoolKind::Managed,
            journal: Journal::Off,
        };
        merge_rules(&tool, &options)
    }

    #[test]
    fn a_submit_overrides_its_tool() {
        let mut spec = ToolSpec::default();
        let plain = job_rules(&spec, JobOptions::default());
        assert_eq!(
            (plain.repeatable, plain.timeout_ms),
            (false, DEFAULT_TIMEOUT_MS)
        );
        spec.metadata.insert("idempotent".into(), "true".into());
        spec.durable = Some(Durable {
            retries: 3,
            timeout_ms: 5,
            running_max: 2,
            ..Durable::default()
        });
        let own = job_rules(&spec, JobOptions::default());
        assert_eq!((own.retries, own.timeout_ms, own.running_max), (3, 5, 2));
        let once = JobOptions {
            idempotent: Some(false),
            retries: Some(0),
            timeout_ms: Some(9),
            ..JobOptions::default()
        };
        let given = job_rules(&spec, once);
        assert_eq!((given.repeatable, given.timeout_ms), (false, 9));
        spec.atomic = true;
        assert!(job_rules(&spec, once).repeatable);
    }
}
