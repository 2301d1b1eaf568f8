//! Submits jobs, alone or together with changes of variables, and retries, cancels, stops and pauses them.

use snakepit_machine::{Body, Commit, CommitJobs, JobRows as _, PauseJobs, StopOutcome};
use snakepit_proto::session::{
    CancelJobsRequest, CancelJobsResponse, CommitJobsResponse, CommitRequest, PauseJobsRequest,
    PauseJobsResponse, RetryJobRequest, RetryJobResponse, StopJobRequest, StopJobResponse,
};

use crate::failure::{Failure, invalid_data};
use crate::jobs::{MarkedSubmit, Serial, check_arguments_size};
use crate::messages::requests;
use crate::services::sessions::variables::respond;
use crate::services::{Reply, Scope};

pub(crate) async fn commit_jobs(
    scope: Scope,
    mut request: CommitRequest,
) -> Reply<CommitJobsResponse> {
    let (replica, context) = (&scope.node.replica, &scope.context);
    let jobs = &scope.node.jobs;
    let session_id = jobs.enter_jobs(context, &request.session_id).await?;
    let submits = std::mem::take(&mut request.submits);
    let commit = requests::commit(request)?;
    let has_session = !commit.session_id.is_empty();
    if !has_session && (submits.is_empty() || commit != Commit::default()) {
        return Err(Failure::Invalid(
            "a request without a session can only submit jobs; hint: name the session, or send only submits".into(),
        ));
    }
    for submit in &submits {
        // Before they are copied.
        let bytes = submit.parameters.values().map(|any| any.value.len()).sum();
        check_arguments_size(&submit.name, bytes, replica.settings.limits.value_bytes_max)?;
    }
    jobs.check_own_name(context, &session_id, &submits, false)?;
    let marked = scope
        .node
        .catalog
        .mark_submits(submits.clone(), has_session);
    let submits = match marked.await {
        Ok(marked) => marked,
        Err(refusal) => {
            // The tool may have changed since an earlier attempt of the request. Then the proposal gets its answer.
            replica
                .stored_answer(context, &session_id)
                .await?
                .ok_or(refusal)?;
            let serial = if has_session {
                Serial::Guessed
            } else {
                Serial::No
            };
            Vec::from_iter(
                submits
                    .into_iter()
                    .map(|submit| MarkedSubmit { submit, serial }),
            )
        }
    };
    let mut response = CommitJobsResponse {
        session_id,
        ..CommitJobsResponse::default()
    };
    if !has_session {
        let (index, _) = jobs.submit_jobs(context, "", submits).await?;
        return Ok((index, response));
    }
    let body = CommitJobs {
        submit: jobs.new_jobs(context, &commit.session_id, submits).await?,
        commit,
        end: None,
    };
    let first = body.submit.first().map(|job| job.name.clone());
    let committed = replica.commit_jobs(context, body).await;
    let (index, answer) =
        committed.map_err(|failure| failure.of_submit(first.as_deref(), &response.session_id))?;
    response.changed = respond(&scope, &response.session_id, answer)?.changed;
    Ok((index, response))
}

pub(crate) async fn retry_job(scope: Scope, request: RetryJobRequest) -> Reply<RetryJobResponse> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    let session_id = jobs.enter_jobs(context, &request.session_id).await?;
    let index = jobs
        .retry_job(context, &session_id, &request.name, request.position)
        .await?;
    Ok((index, RetryJobResponse {}))
}

pub(crate) async fn cancel_jobs(
    scope: Scope,
    request: CancelJobsRequest,
) -> Reply<CancelJobsResponse> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    let session_id = jobs.enter_jobs(context, &request.session_id).await?;
    let (names, outcome) = (request.names, StopOutcome::Cancelled);
    let (index, cancelled) = jobs
        .cancel_jobs(context, &session_id, names, request.position, outcome)
        .await?;
    Ok((index, CancelJobsResponse { cancelled }))
}

pub(crate) async fn stop_job(scope: Scope, request: StopJobRequest) -> Reply<StopJobResponse> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    let session_id = jobs.enter_jobs(context, &request.session_id).await?;
    let (names, outcome) = (vec![request.name], StopOutcome::Requested);
    let (index, open) = jobs
        .cancel_jobs(context, &session_id, names, request.position, outcome)
        .await?;
    let stopped = !open.is_empty();
    Ok((index, StopJobResponse { stopped }))
}

pub(super) async fn pause_jobs(
    scope: Scope,
    request: PauseJobsRequest,
) -> Reply<PauseJobsResponse> {
    let (replica, PauseJobsRequest { node, paused }) = (&scope.node.replica, request);
    // After a wrong number, an operator would stop a node that still starts jobs.
    if paused && node != 0 {
        replica.barrier(&scope.context).await?;
        let members = replica.group.status().members;
        if members.iter().all(|member| member.id != node) {
            return Err(Failure::Invalid(format!(
                "node {node} is not a member of the cluster; hint: `snakepit cluster status` lists the members"
            )));
        }
    }
    let body = PauseJobs {
        node,
        paused,
        reason: String::new(),
    };
    let (index, _) = scope.propose_done(Body::PauseJobs(body)).await?;
    let read = async {
        replica.wait_until_applied(&scope.context, index).await?;
        let read = replica.read_blocking(|state| state.rows().pauses().map_err(invalid_data));
        read.await
    };
    let pauses = read
        .await
        .map_err(|failure| failure.partly_done(str::to_owned))?;
    let response = PauseJobsResponse {
        all_paused: pauses.all,
        paused_nodes: pauses.nodes.into_iter().collect(),
    };
    Ok((index, response))
}
