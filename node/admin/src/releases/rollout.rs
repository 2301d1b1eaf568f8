//! Begins a rollout, and follows it. The cluster ends it, even if this process does not live that long.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use snakepit_client::{
    Client, ClientError, FORCED_ROLLOUT, STRICT_ROLLOUT, is_forced, rollout_seed, rollout_warnings,
};
use snakepit_machine::RELEASE_PART_BYTES;
use snakepit_machine::wording::promises_automatic_start;
use snakepit_proto::cluster::{JobCheck, PoolReleases, Release, RolloutProgress};
use snakepit_proto::release_id;
use snakepit_report::{Error, Notes, Result, failed, tell};

use super::warnings::has_size_0;
use super::{PastRelease, PastReleases, Warnings, tell_findings};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the standby workers of a current release may take to replace the old ones.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(30);
/// How long another deploy may take between cancelling this rollout and staging its own.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(3);

/// A rollout that has not begun.
#[derive(Debug)]
pub struct Rollout<'a> {
    client: &'a Client,
    /// Its pool.
    pub pool: String,
    /// What it rolls out.
    pub release: Release,
    bundle: Vec<u8>,
    notes: Notes,
    /// Whether this follows the rollout of another deploy, which has the same release.
    has_joined: bool,
    /// The last line about each node.
    shown: BTreeMap<u64, String>,
    /// Those about the project, and those that the rollout adds.
    pub warnings: Warnings,
    /// Whether it goes ahead even if it breaks open jobs.
    pub is_forced: bool,
    /// What the release does to open jobs, once a node has checked that.
    pub job_check: Option<JobCheck>,
}

/// A successful rollout.
#[derive(Debug, Default)]
pub struct Deployed {
    /// The nodes that serve the release.
    pub serving: Vec<u64>,
    /// The nodes that must install it before they run the pool's work.
    pub pending: Vec<u64>,
}

impl<'a> Rollout<'a> {
    /// `bundle` may be empty for the current or previous release of the pool.
    pub fn new(
        client: &'a Client,
        pool: String,
        release: Release,
        bundle: Vec<u8>,
        notes: Notes,
    ) -> Self {
        let rollout = uuid::Uuid::new_v4().simple().to_string();
        // This matters for a rollback of a pool that was removed.
        let rollout = with_seed_of(&release, &rollout);
        Self {
            client,
            pool,
            release: Release { rollout, ..release },
            bundle,
            notes,
            has_joined: false,
            shown: BTreeMap::new(),
            warnings: Warnings::new(notes, false),
            is_forced: false,
            job_check: None,
        }
    }

    /// Roll the release out, and wait until the nodes serve it. `interrupted` cancels the rollout.
    pub async fn run(&mut self, interrupted: impl Future<Output = ()>) -> Result<Deployed> {
        self.stage().await?;
        let roll_out = async {
            self.upload().await?;
            self.follow(SUCCESSOR_TIMEOUT).await
        };
        tokio::select! {
            result = roll_out => return result,
            () = interrupted => {}
        }
        if self.has_joined {
            return Err(
                failed!("interrupted, but the other deploy of this release continues")
                    .hint("`snakepit release ls` shows its outcome"),
            );
        }
        self.cancel(&self.release).await?;
        // If it was too late to cancel, the result says so.
        self.follow(Duration::ZERO).await
    }

    /// Wait for the check of open jobs, which follows the switch in a rollback.
    pub async fn wait_for_job_check(&mut self) {
        while self.job_check.is_none() {
            let (_, nodes) = self.state(&self.release.rollout).await.unwrap_or_default();
            if nodes.iter().all(|node| node.job_check.is_none()) {
                tell!(
                    self.notes,
                    "warning: no node has reported a check of the open jobs, which needs a node that can list them"
                );
                return;
            }
            self.show_job_check(&nodes);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the release starts no workers, so that nothing imports its code.
    pub fn is_untested(&self) -> bool {
        has_size_0(&self.release.definition_json)
    }

    async fn state(&self, rollout: &str) -> Result<(PoolReleases, Vec<RolloutProgress>)> {
        let response = self.client.releases(&self.pool, rollout).await?;
        let releases = response.pools.into_iter().next().unwrap_or_default();
        Ok((releases, response.nodes))
    }

    async fn stage(&mut self) -> Result {
        let definition = &self.release.definition_json;
        self.warnings
            .add_for_pool(Some(self.client), &self.pool, definition)
            .await?;
        self.warnings.check()?;
        if self.is_forced {
            self.release.rollout += FORCED_ROLLOUT;
        }
        if self.warnings.is_strict {
            self.release.rollout += STRICT_ROLLOUT;
        }
        let (releases, _) = self.state("").await?;
        if let Some(current) = &releases.current {
            self.release.rollout = with_seed_of(current, &self.release.rollout);
        }
        let is_same = |other: &Release| other.digest == self.release.digest;
        let is_current = releases.current.as_ref().is_some_and(is_same);
        // The command was probably killed and repeated.
        if let Some(candidate) = releases.candidate.filter(is_same) {
            let is_strict = candidate.rollout.ends_with(STRICT_ROLLOUT);
            let has_same_options = is_strict == self.warnings.is_strict
                && is_forced(&candidate.rollout) == self.is_forced;
            if candidate.uploaded < candidate.size && has_same_options {
                self.release.rollout = candidate.rollout;
                return Ok(());
            }
            // Its workers may have read secrets that have been corrected since.
            self.cancel(&candidate).await?;
        }
        if is_current {
            tell!(
                self.notes,
                "this release is already current, so only its workers are replaced"
            );
        }
        let release = self.release.clone();
        let staged = self.client.stage_release(&self.pool, release).await;
        let current = releases.current.map_or(0, |it| it.staged);
        if matches!(staged, Err(ClientError::Conflict(_))) && self.join_after(current).await? {
            return Ok(());
        }
        Ok(staged?)
    }

    /// Switch to a rollout of the same release that was staged after this log position. Returns whether there is one.
    async fn join_after(&mut self, position: u64) -> Result<bool> {
        let (releases, _) = self.state("").await?;
        let mut live = releases.current.into_iter().chain(releases.candidate);
        let Some(other) = live.find(|it| it.digest == self.release.digest && it.staged > position)
        else {
            return Ok(false);
        };
        tell!(self.notes, "following another deploy of the same release");
        self.release.rollout = other.rollout;
        self.has_joined = true;
        self.shown.clear();
        Ok(true)
    }

    /// After this rollout has ended, switch to one that took its place with the same release, if there is one.
    async fn join_successor(&mut self, timeout: Duration) -> Result<bool> {
        let Some(record) = self.record().await.ok().filter(|it| it.state != "failed") else {
            return Ok(false);
        };
        let deadline = Instant::now() + timeout;
        let mut is_late = timeout.is_zero();
        while !is_late {
            is_late = Instant::now() >= deadline;
            if self.join_after(record.release.staged).await? {
                return Ok(true);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }

    async fn cancel(&self, candidate: &Release) -> Result<bool> {
        let cancelled = self.client.cancel_rollout(&self.pool, &candidate.rollout);
        Ok(cancelled.await?)
    }

    async fn upload(&self) -> Result {
        let (releases, _) = self.state("").await?;
        let is_own = |other: &Release| other.rollout == self.release.rollout;
        let Some(candidate) = releases.candidate.filter(is_own) else {
            return Ok(());
        };
        if candidate.uploaded < candidate.size && self.bundle.is_empty() {
            self.cancel(&candidate).await?;
            return Err(
                failed!("another release was deployed meanwhile").hint("see `snakepit release ls`")
            );
        }
        let parts = self.bundle.chunks(RELEASE_PART_BYTES as usize);
        let parts = (0..).step_by(RELEASE_PART_BYTES as usize).zip(parts);
        for (offset, part) in parts.filter(|(offset, _)| *offset >= candidate.uploaded) {
            let put = self
                .client
                .put_release_part(&self.pool, &candidate.rollout, offset, part);
            if !put.await? {
                break;
            }
        }
        Ok(())
    }

    async fn follow(&mut self, successor_timeout: Duration) -> Result<Deployed> {
        let mut deadline = None;
        loop {
            let rollout = self.release.rollout.clone();
            let is_own = |release: &Option<Release>| {
                release.as_ref().is_some_and(|it| it.rollout == rollout)
            };
            let (releases, nodes) = self.state(&rollout).await.map_err(|error| {
                error.append_hint(
                    "the rollout continues, and `snakepit release ls` shows its outcome",
                )
            })?;
            if is_own(&releases.current) {
                self.show(&nodes);
                let deadline = *deadline.get_or_insert_with(|| Instant::now() + SWITCH_TIMEOUT);
                if let Some(result) = after_switch(&nodes, Instant::now() > deadline) {
                    if self.warnings.check().is_err() && !rollout.ends_with(STRICT_ROLLOUT) {
                        return Err(failed!("the release is current despite its warnings, because another deploy rolled it out without --strict")
                            .hint("go back with `snakepit release rollback`"));
                    } else if self.warnings.check().is_err() {
                        return Err(failed!("the release is current despite --strict, because the leader did not see its warnings")
                            .hint("go back with `snakepit release rollback`"));
                    }
                    return result.map_err(|error| {
                        let error = error.context("the release is current, but does not run");
                        error.append_hint("or go back with `snakepit release rollback`")
                    });
                }
            } else if is_own(&releases.candidate) {
                self.show(&nodes);
            } else if self.join_successor(successor_timeout).await? {
                deadline = None;
            } else {
                self.show_job_check(&nodes);
                return Err(self.why_ended(&releases, &nodes).await?);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Tell the findings about open jobs. A node that checks later can see more jobs, and stop the deploy because of them.
    fn show_job_check(&mut self, nodes: &[RolloutProgress]) {
        let severity = |check: &JobCheck| {
            let findings = check.findings.iter();
            findings
                .map(|it| (it.is_new, it.is_unverified))
                .max()
                .unwrap_or_default()
        };
        for check in nodes.iter().filter_map(|node| node.job_check.as_ref()) {
            let shown = self.job_check.as_ref();
            if check.is_done && shown.is_none_or(|shown| severity(check) > severity(shown)) {
                tell_findings(check, self.notes);
                self.job_check = Some(check.clone());
            }
        }
    }

    /// Tell what has changed on each node.
    fn show(&mut self, nodes: &[RolloutProgress]) {
        self.show_job_check(nodes);
        for node in nodes {
            let line = match &*node.state {
                "waiting" | "failed" => continue,
                "checking" => "checking open jobs".into(),
                "starting" => format!("starting workers, {} of {} ready", node.ready, node.desired),
                "blocked" => {
                    "waiting for the workers of earlier releases to finish their calls; see `snakepit job ls --state running`".into()
                }
                "not_placed" => "skipped, because it lacks the pool's labels".into(),
                state => state.to_owned(),
            };
            if self.shown.insert(node.node_id, line.clone()).as_ref() != Some(&line) {
                tell!(self.notes, "node {}: {line}", node.node_id);
            }
            rollout_warnings(node).for_each(|warning| self.warnings.add(&warning));
        }
    }

    /// Why the rollout is neither the candidate nor the current release.
    async fn why_ended(&self, releases: &PoolReleases, nodes: &[RolloutProgress]) -> Result<Error> {
        let pools = self.client.list_pools().await;
        let mut pools = pools.iter().flat_map(|pools| &pools.value);
        let is_stopped = pools.any(|it| it.name == self.pool && has_size_0(&it.definition_json));
        let in_force = match &releases.current {
            Some(current) if is_stopped => format!(
                "{0} keeps release {1}, but has no workers; start them with `snakepit pool resize {0} SIZE`",
                self.pool,
                release_id(&current.digest)
            ),
            Some(current) => format!("{} runs release {}", self.pool, release_id(&current.digest)),
            None => "nothing was deployed".into(),
        };
        let error = match nodes.iter().find(|node| node.state == "failed") {
            Some(node) => {
                if !node.problem_log.is_empty() {
                    let lines = node.problem_log.lines().map(|line| format!("  {line}"));
                    (self.notes)(&lines.collect::<Vec<_>>().join("\n"));
                }
                node_error(node)
            }
            None => self.logged_reason().await?,
        };
        let message = format!("{}\n{in_force}", error.message);
        Ok(Error { message, ..error })
    }

    /// What the log says about this rollout.
    async fn record(&self) -> Result<PastRelease> {
        let mut past = PastReleases::open(self.client, &self.pool).await?;
        while let Some(record) = past.next().await? {
            if record.release.rollout == self.release.rollout {
                return Ok(record);
            }
        }
        Err(failed!("the log does not have the rollout"))
    }

    async fn logged_reason(&self) -> Result<Error> {
        let record = self.record().await?;
        Ok(match &*record.reason {
            _ if record.was_deployed() => {
                failed!("the release was deployed, but has already been replaced")
            }
            "" => failed!("the rollout was {}", record.state),
            reason => Error::failed(reason),
        })
    }
}

/// Change the id of a rollout so that it keeps the hash seed of an earlier release.
fn with_seed_of(earlier: &Release, rollout: &str) -> String {
    match rollout_seed(rollout).zip(rollout_seed(&earlier.rollout)) {
        Some((own, inherited)) => rollout.replacen(own, inherited, 1),
        None => rollout.to_owned(),
    }
}

fn node_error(node: &RolloutProgress) -> Error {
    let mut error = Error::failed(&node.problem).context(&format!("node {}", node.node_id));
    // Unlike a pool, a failed rollout does not keep trying.
    error.hint.take_if(|hint| promises_automatic_start(hint));
    error.hint("fix the cause, and deploy again")
}

/// The result of a rollout whose release has become current. `None` while it is worth waiting.
fn after_switch(nodes: &[RolloutProgress], is_late: bool) -> Option<Result<Deployed>> {
    let is_broken = |node: &&RolloutProgress| {
        node.state == "failed" || (is_late && node.state == "ready" && !node.problem.is_empty())
    };
    if let Some(node) = nodes.iter().find(is_broken) {
        return Some(Err(node_error(node)));
    }
    let mut deployed = Deployed::default();
    for node in nodes {
        match &*node.state {
            "serving" => deployed.serving.push(node.node_id),
            "not_placed" => {}
            "ready" | "installing" if !is_late => return None,
            _ => deployed.pending.push(node.node_id),
        }
    }
    match deployed.serving.is_empty() {
        true => is_late.then(|| Err(failed!("no node serves it").hint("see `snakepit pool ls`"))),
        false => Some(Ok(deployed)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_current_release_must_run_somewhere_and_fail_nowhere() {
        for (states, is_late, expected) in [
            ("serving not_placed unreachable", false, Some(true)),
            ("serving installing", false, None),
            ("serving ready", true, Some(true)),
            ("serving failed", false, Some(false)),
            ("not_placed unreachable", false, None),
            ("not_placed unreachable", true, Some(false)),
        ] {
            let node = |state: &str| RolloutProgress {
                state: state.into(),
                ..RolloutProgress::default()
            };
            let nodes: Vec<_> = states.split(' ').map(node).collect();
            let result = after_switch(&nodes, is_late);
            assert_eq!(result.map(|it| it.is_ok()), expected, "{states}");
        }
    }
}
