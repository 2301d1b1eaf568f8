//! Requests of deployers.

use snakepit_proto::ROLLBACK_PREFIX;
use snakepit_proto::cluster::{
    CancelRolloutRequest, CheckJobsRequest, GetReleasesRequest, GetReleasesResponse, JobCheck,
    PlanReleaseRequest, PlanReleaseResponse, PutReleasePartRequest, Release, RolloutProgress,
    StageReleaseRequest, cluster_client::ClusterClient as Cluster,
};

use crate::Client;
use crate::call::{Retry, Timeout, rpc};
use crate::error::Result;

/// The id of a rollout ends in this if warnings must fail it. Only the leader can do that before traffic switches, and the
/// id reaches it without a new command of the state machine.
pub const STRICT_ROLLOUT: &str = "-strict";

/// The id of a rollout contains this if the check of open jobs must not stop it.
pub const FORCED_ROLLOUT: &str = "-force";

/// Whether the rollout with this id comes from `deploy --force`.
pub fn is_forced(rollout: &str) -> bool {
    rollout.contains(FORCED_ROLLOUT)
}

/// The part of a rollout's id from which nodes derive the workers' hash seed. A deployer copies it from the current release,
/// so it lasts as long as the pool, and the first standby workers know it before the pool exists.
pub fn rollout_seed(rollout: &str) -> Option<&str> {
    rollout.trim_start_matches(ROLLBACK_PREFIX).get(..8)
}

snakepit_machine::text_enum! {
    /// What new code would do to an open job, as reported in `JobFinding`.
    pub enum JobEffect as name {
        /// Its journal no longer replays.
        Block = "block",
        /// Its arguments are rejected, or its workflow raises an exception.
        Fail = "fail",
        /// A stored step of a `@durable` job may run again.
        Repeat = "repeat",
        /// Its tool is gone.
        Wait = "wait",
        /// The code that is being replaced can't run it either.
        AlreadyBroken = "already_broken",
        /// The code wants another duration for an open timer.
        Retime = "retime",
        /// The effect is unknown.
        NotChecked = "not_checked",
        /// It is past a new call of `changed`, and takes the new path because both fit. This adds to any other effect.
        NewPath = "new_path",
        /// It began under earlier rules and gets JSON from steps, from which new jobs may get other types. This adds to any
        /// other effect.
        NewTypes = "new_types",
    }
}

impl JobEffect {
    /// Whether this stops a deploy that isn't forced.
    pub fn breaks(self) -> bool {
        matches!(self, Self::Block | Self::Fail | Self::Repeat | Self::Wait)
    }
}

/// What a node has found that the deployer should know.
pub fn rollout_warnings(node: &RolloutProgress) -> impl Iterator<Item = String> {
    let tools = node.orphaned_tools.iter();
    let removed = tools.map(|tool| {
        format!("this release removes the tool {tool}, whose unfinished jobs will wait")
    });
    removed.chain(node.warnings.iter().cloned())
}

impl Client {
    /// Check the settings of a release, and get the environment for which its dependencies must be locked.
    pub async fn plan_release(
        &self,
        pool: &str,
        definition_json: &str,
    ) -> Result<PlanReleaseResponse> {
        let request = PlanReleaseRequest {
            pool: pool.to_owned(),
            definition_json: definition_json.to_owned(),
        };
        Ok(self.read(request, rpc!(Cluster::plan_release)).await?.value)
    }

    /// Make a release the candidate of a pool.
    ///
    /// # Errors
    ///
    /// `Conflict` if the pool has a candidate, `AlreadyExists` if the pool exists but was not deployed.
    pub async fn stage_release(&self, pool: &str, release: Release) -> Result<()> {
        let request = StageReleaseRequest {
            pool: pool.to_owned(),
            release: Some(release),
        };
        self.write(request, rpc!(Cluster::stage_release)).await?;
        Ok(())
    }

    /// Upload the next part of a candidate's bundle. Returns whether its rollout is still in progress.
    pub async fn put_release_part(
        &self,
        pool: &str,
        rollout: &str,
        offset: u64,
        data: &[u8],
    ) -> Result<bool> {
        let request = PutReleasePartRequest {
            pool: pool.to_owned(),
            rollout: rollout.to_owned(),
            offset,
            data: data.to_vec().into(),
        };
        let answer = self.write(request, rpc!(Cluster::put_release_part)).await?;
        Ok(answer.value.in_progress)
    }

    /// Drop a candidate. Returns false if its rollout had already ended.
    pub async fn cancel_rollout(&self, pool: &str, rollout: &str) -> Result<bool> {
        let request = CancelRolloutRequest {
            pool: pool.to_owned(),
            rollout: rollout.to_owned(),
        };
        let answer = self.write(request, rpc!(Cluster::cancel_rollout)).await?;
        Ok(answer.value.cancelled)
    }

    /// Check the open jobs against the code that a pool's next worker on the current node would load. Takes up to a minute.
    pub async fn check_jobs(&self, pool: &str) -> Result<JobCheck> {
        let request = CheckJobsRequest {
            pool: pool.to_owned(),
        };
        let answer = self.call(
            Retry::Read,
            Timeout::Remaining,
            request,
            rpc!(Cluster::check_jobs),
        );
        Ok(answer.await?.value)
    }

    /// Get the releases of a pool, or of all if it is empty. With a `rollout`, also get the progress of each node.
    pub async fn releases(&self, pool: &str, rollout: &str) -> Result<GetReleasesResponse> {
        let request = GetReleasesRequest {
            pool: pool.to_owned(),
            rollout: rollout.to_owned(),
        };
        Ok(self.read(request, rpc!(Cluster::get_releases)).await?.value)
    }
}
