//! Requests of deployers, and of other nodes on their behalf.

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
use crate::tools::{check_definition, interpreter};

service! {
    impl releases_server::Releases {}
    always "Plan" plan(PlanReleaseRequest) -> PlanReleaseResponse = plan_for_peer;
    always "Progress" progress(GetReleasesRequest) -> RolloutProgress = own_progress;
}

async fn own_progress(scope: Scope, request: GetReleasesRequest) -> Reply<RolloutProgress> {
    let local = &scope.node.cluster_pools.releases;
    Ok((0, local.progress(&request.pool, &request.rollout)))
}

async fn plan_for_peer(scope: Scope, request: PlanReleaseRequest) -> Reply<PlanReleaseResponse> {
    Ok((0, plan_here(&scope, &request).await?))
}

/// The environment of this node. Fails if it cannot run the pool.
async fn plan_here(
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
        let hint = error
            .hint
            .as_deref()
            .unwrap_or("check the Python of the nodes");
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
    let mut plan = match plan_here(&scope, &request).await {
        Err(failure @ Failure::Refused(_)) => {
            let peers = &scope.node.peers;
            peers.plan_release(&request).await.ok_or(failure)?
        }
        plan => plan?,
    };
    let replica = &scope.node.replica;
    let barrier = replica.barrier(&scope.context).await?;
    let lock = replica.read_blocking(move |state| {
        let rows = state.rows();
        let row = rows.releases()?;
        let current = row
            .pools
            .get(&request.pool)
            .and_then(|it| it.current.as_ref());
        let bundle = current.map(|release| rows.bundle(release)).transpose();
        let bundle = bundle?.flatten();
        Ok(bundle.and_then(|bundle| Some(snakepit_release::inspect(&bundle).ok()?.lock)))
    });
    plan.current_lock = lock.await?.unwrap_or_default();
    Ok((barrier.index, plan))
}

pub(super) async fn stage(
    scope: Scope,
    request: StageReleaseRequest,
) -> Reply<StageReleaseResponse> {
    let release = request.release.unwrap_or_default();
    let (_, definition_json) = check_definition(&request.pool, &release.definition_json)?;
    let body = Body::StageRelease(StageRelease {
        pool: request.pool,
        rollout: release.rollout,
        digest: release.digest.into(),
        size: release.size,
        definition_json,
        git_commit: release.git_commit,
        git_dirty: release.git_dirty,
    });
    Ok((scope.propose_done(body).await?.0, StageReleaseResponse {}))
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
    let (index, in_progress) = scope.propose_done(body).await?;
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
    let (index, cancelled) = scope.propose_done(body).await?;
    Ok((index, CancelRolloutResponse { cancelled }))
}

pub(super) async fn get(scope: Scope, request: GetReleasesRequest) -> Reply<GetReleasesResponse> {
    let replica = &scope.node.replica;
    let barrier = replica.barrier(&scope.context).await?;
    let row = replica.read_blocking(|state| Ok(state.rows().releases()?));
    let row = row.await?;
    let selected = row
        .pools
        .iter()
        .filter(|(pool, _)| request.pool.is_empty() || request.pool == **pool);
    let pools = selected.map(|(pool, releases)| PoolReleases {
        pool: pool.clone(),
        current: releases.current.as_ref().map(message),
        previous: releases.previous.as_ref().map(message),
        candidate: releases.candidate.as_ref().map(message),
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
    Ok((barrier.index, response))
}

fn message(release: &machine::Release) -> Release {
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
