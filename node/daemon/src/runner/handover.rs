//! Passes a job on to other code, if an external worker rejects its arguments or blocks its workflow.
//!
//! The versions of external workers may differ forever, and only a worker knows what its code accepts. So each connected
//! version gets one try, in which nothing takes effect, before the job fails or is blocked. The reason of the job's last
//! attempt lists the versions that have had theirs.

use std::collections::BTreeSet;

use snakepit_machine::{JobRow, Suspension, is_code};
use snakepit_pool::{Provider, is_earlier_version};

use super::JobExecutor;
use super::outcome::AttemptOutcome;
use super::preference::Fit;
use super::rules::merge_rules;
use crate::tools::{Catalog, Version};

const TRIED: &str = "tried with code ";
const BLOCKED: &str = "blocked: ";
/// The most versions that a job tries, because a reason's length is limited.
const TRIES_MAX: usize = 16;
/// The pause of a rejected job while another version may be reconnecting.
const RECONNECT_PAUSE_MS: u64 = 2_000;

/// The code identities that could not run a job in its last attempts.
pub(super) fn tried_codes(job: &JobRow) -> BTreeSet<String> {
    let reason = job.ending.as_ref().map_or("", |ending| &ending.reason);
    parse_tried(reason).unwrap_or_default()
}

fn parse_tried(reason: &str) -> Option<BTreeSet<String>> {
    let reason = reason.strip_prefix(BLOCKED).unwrap_or(reason);
    let (codes, _) = reason.strip_prefix(TRIED)?.split_once(": ")?;
    let codes = codes.split(", ");
    codes.map(|it| is_code(it).then(|| it.to_owned())).collect()
}

fn describe(tried: &BTreeSet<String>, reason: &str) -> String {
    let codes = Vec::from_iter(tried.iter().map(String::as_str)).join(", ");
    let reason = reason.strip_prefix(BLOCKED).unwrap_or(reason);
    format!("{TRIED}{codes}: {reason}")
}

/// Whether a connected version should get a try before any of those that have had one. With `needs_current`, workers of
/// 0.10.0 can't get the job.
pub(super) fn has_untried_code(
    catalog: &Catalog,
    job: &JobRow,
    tried: &BTreeSet<String>,
    needs_current: bool,
) -> bool {
    let is_repeatable = |tool: Provider<'_>| merge_rules(&tool, &job.options).repeatable;
    let mut versions = catalog.versions(&job.tool, &job.pool, is_repeatable);
    versions.retain(|it| it.takes_job() && !it.code.is_empty());
    versions.retain(|it| !(needs_current && is_earlier_version(it.id)));
    let fits = versions.iter().map(|it: &Version<bool>| Fit {
        is_repeatable: it.value,
        was_tried: tried.contains(&it.code),
        ..Fit::default()
    });
    let is_preferred = |fit: Fit| !fit.was_tried && !fit.declines(fits.clone(), job.is_retry());
    tried.len() < TRIES_MAX && fits.clone().any(is_preferred)
}

impl JobExecutor {
    /// Changes the outcome of an attempt that an external worker with this code could not run, if other code may be able to.
    pub(super) async fn hand_over(&self, job: &JobRow, code: &str, outcome: &mut AttemptOutcome) {
        let error = outcome
            .result
            .as_ref()
            .ok()
            .and_then(|it| it.error.as_ref());
        let is_rejected = error.is_some_and(|error| error.rejects_arguments());
        let is_blocked = matches!(outcome.suspension, Some((Suspension::Blocked, _)));
        if code.is_empty() || !(is_rejected || is_blocked) {
            return;
        }
        // A workflow may stay blocked through any number of updates.
        let mut tried = &tried_codes(job) & &self.catalog.external_codes(&job.tool, &job.pool);
        tried.insert(code.to_owned());
        let needs_current = self.transactions.jobs.needs_current_worker(job).await;
        let needs_current = needs_current.unwrap_or(true);
        let find_other_code = || has_untried_code(&self.catalog, job, &tried, needs_current);
        if !find_other_code() {
            // The job may have been submitted because new code has just connected to another node.
            let peers = &self.catalog.peers;
            peers.wait_for_new_reports(&job.tool, &job.pool).await;
        }
        // In this order, a version that connects meanwhile counts as one or the other.
        let is_reconnecting = self.catalog.has_reconnecting_code(&job.tool, &job.pool);
        let has_other_code = find_other_code();
        match &mut outcome.suspension {
            Some((suspension, reason)) if has_other_code => {
                *suspension = Suspension::Waiting {
                    seen: 0,
                    wake_ms: 0,
                };
                *reason = describe(
                    &tried,
                    "the workflow was blocked, so other code will run it",
                );
            }
            Some((_, reason)) if tried.len() > 1 => {
                *reason = format!("{BLOCKED}{}", describe(&tried, reason));
            }
            None if has_other_code => {
                outcome.handover_ms = Some(0);
                outcome.reason = describe(
                    &tried,
                    "the arguments were rejected, so other code will run it",
                );
            }
            None if is_reconnecting => {
                outcome.handover_ms = Some(RECONNECT_PAUSE_MS);
                outcome.reason = describe(
                    &tried,
                    "the arguments were rejected, but other code may be reconnecting",
                );
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_keeps_the_codes_that_were_tried() {
        let tried = BTreeSet::from_iter((0..TRIES_MAX).map(|number| format!("{number:012x}")));
        let reason = describe(&tried, "blocked: entry 3: differs; hint: roll back");
        assert!(reason.len() < snakepit_machine::JOB_REASON_BYTES_MAX);
        assert!(reason.ends_with("00f: entry 3: differs; hint: roll back"));
        assert_eq!(parse_tried(&reason).as_ref(), Some(&tried));
        assert_eq!(parse_tried(&format!("{BLOCKED}{reason}")), Some(tried));
        for other in ["", "blocked: x: y", "tried with code review: no"] {
            assert_eq!(parse_tried(other), None, "{other}");
        }
    }
}
