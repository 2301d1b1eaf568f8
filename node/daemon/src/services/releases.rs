//! Requests that deploy releases, and the peer service through which nodes plan and track rollouts.

use snakepit_machine::{
    self as machine, Body, EndRollout, PutReleasePart, RolloutOutcome, RowsExt as _, StageRelease,
};
use snakepit_pool::labels;
use snakepit_proto::cluster::*;
use snakepit_proto::peer::releases_server;
use snakepit_release::Runtime;

use super::serve::service;
use crate::failure::Failure;
use crate::services::{Reply, Scope};
use crate::tools::{check_definition, interpreter, prepare_schedules};

service! {
    impl releases_server::Releases {}
    always "Plan" plan(PlanReleaseRequest) -> PlanReleaseResponse = plan_for_peer;
    always "Progress" progress(GetReleasesRequest) -> RolloutProgress = local_progress;
}

async fn local_progress(scope: Scope, request: GetReleasesRequest) -> Reply<RolloutProgress> {
    let local = &scope.node.cluster_pools.releases;
    Ok((0, local.progress(&request.pool, &request.rollout)))
}

async fn plan_for_peer(scope: Scope, request: PlanReleaseRequest) -> Reply<PlanReleaseResponse> {
    Ok((0, plan_locally(&scope, &request).await?))
}

/// Describes this node's Python environment. Fails if the node can't run the pool.
async fn plan_locally(
    scope: &Scope,
    request: &PlanReleaseRequest,
) -> Result<PlanReleaseResponse, Failure> {
    let (pool, _) = check_definition(&request.pool, &request.definition_json)?;
    let settings = &scope.node.replica.settings;
    let missing = labels::missing(&settings.node.labels, &pool.placement);
    if !missing.is_empty() {
        return Err(Failure::Refused(format!(
            "no available node has the labels {}; hint: check `placement`, and `snakepit cluster status`",
            missing.join(", ")
        )));
    }
    let runtime = Runtime::detect(&interpreter(settings, &pool)).await;
    let runtime = runtime.map_err(|error| {
        let hint = error.hint.as_deref();
        let hint = hint.unwrap_or("check the Python of the nodes");
        Failure::Refused(format!(
            "node {}: {}; hint: {hint}",
            settings.node.id, error.message
        ))
    })?;
    Ok(PlanReleaseResponse {
        python_version: runtime.python_version,
        requirements: runtime.requirements,
        current_lock: String::new(),
    })
}

pub(super) async fn plan(scope: Scope, request: PlanReleaseRequest) -> Reply<PlanReleaseResponse> {
    let pools = &scope.node.cluster_pools;
    pools.check_may_deploy(&request.pool).await?;
    let mut plan = match plan_locally(&scope, &request).await {
        Err(failure @ Failure::Refused(_)) => {
            let peers = &scope.node.peers;
            peers.plan_release(&request).await.ok_or(failure)?
        }
        plan => plan?,
    };
    let read = scope.read_store(move |state, _| {
        let rows = state.rows();
        let row = rows.releases()?;
        let releases = row.pools.get(&request.pool);
        let current = releases.and_then(|it| it.current.as_ref());
        let bundle = current.map(|release| rows.bundle(release)).transpose();
        let bundle = bundle?.flatten();
        Ok(bundle.and_then(|bundle| Some(snakepit_release::inspect(&bundle).ok()?.lock)))
    });
    let (index, lock) = read.await?;
    plan.current_lock = lock.unwrap_or_default();
    Ok((index, plan))
}

pub(super) async fn stage(
    scope: Scope,
    request: StageReleaseRequest,
) -> Reply<StageReleaseResponse> {
    let release = request.release.unwrap_or_default();
    let (pool, definition_json) = check_definition(&request.pool, &release.definition_json)?;
    let pools = &scope.node.cluster_pools;
    pools.check_may_deploy(&request.pool).await?;
    prepare_schedules(&scope.node.replica, &pool).await?;
    let body = Body::StageRelease(StageRelease {
        pool: request.pool,
        rollout: release.rollout,
        digest: release.digest.into(),
        size: release.size,
        definition_json,
        git_commit: release.git_commit,
        git_dirty: release.git_dirty,
    });
    Ok((
        scope.propose_and_check_existed(body).await?.0,
        StageReleaseResponse {},
    ))
}

pub(super) async fn put_part(
    scope: Scope,
    request: PutReleasePartRequest,
) -> Reply<PutReleasePartResponse> {
    let body = Body::PutReleasePart(PutReleasePart {
        pool: request.pool,
        rollout: request.rollout,
        offset: request.offset,
        data: request.data.into(),
    });
    let (index, in_progress) = scope.propose_and_check_existed(body).await?;
    Ok((index, PutReleasePartResponse { in_progress }))
}

pub(super) async fn cancel(
    scope: Scope,
    request: CancelRolloutRequest,
) -> Reply<CancelRolloutResponse> {
    let body = Body::EndRollout(EndRollout {
        pool: request.pool,
        rollout: request.rollout,
        outcome: RolloutOutcome::Cancelled,
        reason: String::new(),
    });
    let (index, cancelled) = scope.propose_and_check_existed(body).await?;
    Ok((index, CancelRolloutResponse { cancelled }))
}

pub(super) async fn get(scope: Scope, request: GetReleasesRequest) -> Reply<GetReleasesResponse> {
    let read = scope.read_store(|state, _| Ok(state.rows().releases()?));
    let (index, row) = read.await?;
    let is_selected = |pool: &str| request.pool.is_empty() || request.pool == pool;
    let selected = row.pools.iter().filter(|(pool, _)| is_selected(pool));
    let pools = selected.map(|(pool, releases)| PoolReleases {
        pool: pool.clone(),
        current: releases.current.as_ref().map(to_message),
        previous: releases.previous.as_ref().map(to_message),
        candidate: releases.candidate.as_ref().map(to_message),
    });
    let mut response = GetReleasesResponse {
        pools: pools.collect(),
        last_ended: row.last_ended,
        nodes: Vec::new(),
    };
    if !request.rollout.is_empty() {
        let rollouts = &scope.node.cluster_pools.releases;
        response.nodes = rollouts
            .cluster_progress(&request.pool, &request.rollout)
            .await;
    }
    Ok((index, response))
}

pub(super) async fn check_jobs(scope: Scope, request: CheckJobsRequest) -> Reply<JobCheck> {
    scope.node.replica.barrier(&scope.context).await?;
    let check = scope.node.cluster_pools.check_jobs(&request.pool);
    Ok((0, Box::pin(check).await?))
}

fn to_message(release: &machine::Release) -> Release {
    Release {
        rollout: release.rollout.clone(),
        digest: release.digest.clone().into(),
        size: release.size,
        definition_json: release.definition_json.clone(),
        git_commit: release.git_commit.clone(),
        git_dirty: release.git_dirty,
        uploaded: release.uploaded(),
        staged: release.staged,
    }
}
