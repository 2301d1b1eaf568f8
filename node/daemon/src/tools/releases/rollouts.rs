//! The leader's side of a rollout: it polls every node's progress, and then completes or aborts the rollout. All state
//! is in the log, so a new leader simply carries on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use snakepit_client::{STRICT_ROLLOUT, rollout_warnings};
use snakepit_machine::wording::without_hint;
use snakepit_machine::{
    Body, EndRollout, Principal, Release, ReleasesRow, RolloutOutcome, RowsExt as _, json,
};
use snakepit_pool::PoolSettings;
use snakepit_proto::cluster::RolloutProgress;
use snakepit_raft::Role;
use snakepit_report::format::cut;

use super::shared_check::has_refused;
use super::{Releases, RolloutState};

/// How often to poll while a rollout is in progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A member that has been silent for this long is considered down, and catches up later.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(2);
/// An upload that receives no new part for this long is considered abandoned.
const UPLOAD_IDLE_MAX_MS: u64 = 30_000;
/// The timeout for a rollout after its upload, on top of the time that its workers may take to start.
const INSTALL_MAX_MS: u64 = 30 * 60_000;

/// The maximum length of the warnings in a logged failure reason.
const WARNINGS_CHARS_MAX: usize = 1_000;

impl Releases {
    /// The progress of each member.
    pub(crate) async fn cluster_progress(&self, pool: &str, rollout: &str) -> Vec<RolloutProgress> {
        let members = self.replica.group.status().members;
        let ask = async |node_id| {
            if node_id == self.replica.id() {
                return self.progress(pool, rollout);
            }
            let progress = self.peers.rollout_progress(node_id, pool, rollout).await;
            progress.unwrap_or_else(|| RolloutProgress {
                node_id,
                state: RolloutState::Unreachable.name().into(),
                ..RolloutProgress::default()
            })
        };
        join_all(members.iter().map(|member| ask(member.id))).await
    }

    /// Decides rollouts whenever this node is the leader.
    pub(in crate::tools) async fn run_rollouts(self: Arc<Self>) {
        let mut applied = self.replica.group.applied_index();
        let (mut position, mut row) = (0, Arc::<ReleasesRow>::default());
        let (mut term, mut leading_since) = (0, Instant::now());
        // When this node first saw each upload. The cluster's time can jump, so it doesn't measure timeouts.
        let mut seen_at = BTreeMap::new();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let latest_position = self.replica.state.head().pools_position;
            if latest_position != position
                && let Ok(releases) = self.replica.state.rows().releases()
            {
                (position, row) = (latest_position, releases);
            }
            let pools = row.pools.iter();
            let candidates = pools.filter_map(|(pool, it)| Some((pool, it.candidate.as_ref()?)));
            let candidates: Vec<_> = candidates.collect();
            let status = self.replica.group.status();
            if status.term != term || status.role != Role::Leader {
                (term, leading_since) = (status.term, Instant::now());
            }
            for (pool, candidate) in candidates.iter().filter(|_| status.role == Role::Leader) {
                let upload = (candidate.rollout.clone(), candidate.updated_ms);
                let seen = *seen_at.entry(upload).or_insert_with(Instant::now);
                self.end_rollout_if_decided(pool, candidate, leading_since, seen)
                    .await;
            }
            if candidates.is_empty() {
                seen_at.clear();
                if applied.changed().await.is_err() {
                    return;
                }
            }
        }
    }

    /// Ends a rollout if its outcome is clear. A member or an upload only counts as silent for the time that this node has
    /// been the leader.
    async fn end_rollout_if_decided(
        &self,
        pool: &str,
        candidate: &Release,
        leading_since: Instant,
        uploaded_at: Instant,
    ) {
        let leading_for = leading_since.elapsed();
        let idle_ms = leading_for.min(uploaded_at.elapsed()).as_millis() as u64;
        let mut nodes = self.cluster_progress(pool, &candidate.rollout).await;
        let mut absent_ids: Vec<_> = nodes.iter().map(|node| node.node_id).collect();
        // Don't wait for a member that is down, or is still copying the cluster's data.
        for member in self.replica.group.status().members {
            let is_silent = member
                .silence
                .is_some_and(|time| time.min(leading_for) > UNREACHABLE_TIMEOUT);
            if is_silent || !(member.voter || member.change.is_empty()) {
                let lagging_states = [RolloutState::Unreachable, RolloutState::Waiting];
                nodes.retain(|node| node.node_id != member.id || !is_in(node, &lagging_states));
            }
        }
        let takes_part = |id| {
            nodes
                .iter()
                .any(|it| it.node_id == id && !is_in(it, &[RolloutState::Stopping]))
        };
        absent_ids.retain(|id| !takes_part(*id));
        let Some((outcome, reason)) = decide(candidate, &nodes, &absent_ids, idle_ms) else {
            return;
        };
        let end = Body::EndRollout(EndRollout {
            pool: pool.to_owned(),
            rollout: candidate.rollout.clone(),
            outcome,
            reason,
        });
        // If this fails, the next check tries again.
        let no_principal = Principal::default();
        let _ = self.replica.propose_for(&no_principal, "", end).await;
    }
}

/// The outcome of a rollout and its reason, or `None` while it is still in progress. `idle_ms` is the time since its
/// last upload, and `absent_ids` lists the members that will catch up later.
fn decide(
    candidate: &Release,
    nodes: &[RolloutProgress],
    absent_ids: &[u64],
    idle_ms: u64,
) -> Option<(RolloutOutcome, String)> {
    let failed = |reason: String| Some((RolloutOutcome::Failed, reason));
    if !candidate.is_complete() {
        return failed("the upload was abandoned".into()).filter(|_| idle_ms > UPLOAD_IDLE_MAX_MS);
    }
    if let Some(node) = nodes
        .iter()
        .find(|node| is_in(node, &[RolloutState::Failed]))
    {
        // Other problems may quote secrets, so they stay out of the log.
        if has_refused(node) {
            return failed(without_hint(&node.problem).into());
        }
        return failed(format!("the release does not run on node {}", node.node_id));
    }
    let final_states = [
        RolloutState::Ready,
        RolloutState::NotPlaced,
        RolloutState::Stopping,
    ];
    match nodes.iter().find(|node| !is_in(node, &final_states)) {
        None if nodes.iter().any(|node| is_in(node, &[RolloutState::Ready])) => {
            let mut warnings: BTreeSet<_> = nodes.iter().flat_map(rollout_warnings).collect();
            let untested_warning = |id| format!("node {id} cannot test the release");
            warnings.extend(absent_ids.iter().map(untested_warning));
            if warnings.is_empty() || !candidate.rollout.ends_with(STRICT_ROLLOUT) {
                return Some((RolloutOutcome::Deployed, String::new()));
            }
            let text = Vec::from_iter(warnings).join("; ");
            failed(format!(
                "stopped by --strict: {}",
                cut(&text, WARNINGS_CHARS_MAX)
            ))
        }
        None => {
            failed("no available node has the labels that the pool's placement requires".into())
        }
        Some(node) if idle_ms > INSTALL_MAX_MS + starts_max_ms(candidate, node) => failed(format!(
            "the rollout timed out while node {} was {}",
            node.node_id, node.state
        )),
        Some(_) => None,
    }
}

/// Whether a node is in one of `states`. It isn't if it reports a state that only later releases know.
fn is_in(node: &RolloutProgress, states: &[RolloutState]) -> bool {
    RolloutState::from_name(&node.state).is_some_and(|state| states.contains(&state))
}

/// How long a node's workers may take to start: one for each pass of the job check, and then the standby workers in batches.
fn starts_max_ms(release: &Release, node: &RolloutProgress) -> u64 {
    let settings = json::read(&release.definition_json).unwrap_or_default();
    let setting = |name: &str, default: u64| settings[name].as_u64().unwrap_or(default);
    let defaults = PoolSettings::default();
    let batch = setting("start_batch", defaults.start_batch as u64).max(1);
    let starts = 2 + u64::from(node.desired).div_ceil(batch);
    starts * setting("start_timeout_ms", defaults.start_timeout_ms)
}

#[cfg(test)]
mod tests {
    use RolloutOutcome::{Deployed, Failed};

    use super::*;

    #[test]
    fn a_rollout_ends_when_all_nodes_are_ready_or_one_has_failed() {
        let hour_ms = 3_600_000;
        for (parts, states, idle_ms, expected) in [
            (0, "waiting", 29_000, None),
            (0, "waiting", 31_000, Some(Failed)),
            (1, "ready not_placed stopping", 0, Some(Deployed)),
            (1, "ready installing", 31_000, None),
            (1, "ready blocked", 0, None),
            (1, "ready unreachable", 0, None),
            (1, "ready starting", hour_ms, Some(Failed)),
            (1, "installing failed", 0, Some(Failed)),
            (1, "not_placed", 0, Some(Failed)),
        ] {
            let candidate = Release {
                size: 1,
                parts: vec![1; parts],
                ..Release::default()
            };
            let node = |state: &str| RolloutProgress {
                state: state.into(),
                ..RolloutProgress::default()
            };
            let nodes: Vec<_> = states.split(' ').map(node).collect();
            let outcome = decide(&candidate, &nodes, &[], idle_ms).map(|(outcome, _)| outcome);
            assert_eq!(outcome, expected, "{states} after {idle_ms} ms");
        }
    }

    #[test]
    fn a_rollout_has_time_for_each_batch_of_slow_workers() {
        let candidate = Release {
            size: 1,
            parts: vec![1],
            definition_json: r#"{"start_batch": 1}"#.into(),
            ..Release::default()
        };
        let nodes = [RolloutProgress {
            state: "starting".into(),
            desired: 16,
            ..RolloutProgress::default()
        }];
        assert_eq!(decide(&candidate, &nodes, &[], 18 * 300_000), None);
        assert!(decide(&candidate, &nodes, &[], 24 * 3_600_000).is_some());
    }

    #[test]
    fn warnings_fail_only_a_strict_rollout() {
        for (rollout, tools, absent, expected) in [
            ("a", &["mail"][..], &[3][..], Deployed),
            ("a-strict", &[], &[], Deployed),
            ("a-strict", &["mail"], &[], Failed),
            ("a-strict", &[], &[3], Failed),
        ] {
            let candidate = Release {
                rollout: rollout.into(),
                size: 1,
                parts: vec![1],
                ..Release::default()
            };
            let node = RolloutProgress {
                state: "ready".into(),
                orphaned_tools: tools.iter().map(|it| (*it).into()).collect(),
                ..RolloutProgress::default()
            };
            assert_eq!(decide(&candidate, &[node], absent, 0).unwrap().0, expected);
        }
    }
}
