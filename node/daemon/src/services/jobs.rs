//! The handlers of the `Jobs` service. The logic is in `crate::jobs`; `crate::tools` checks submits against their tools
//! and explains why jobs are waiting.

use std::slice;

use snakepit_client::{JobFilter, JobId};
use snakepit_machine::{
    Body, Commit, CommitJobs, JobRows as _, JobState, PauseJobs, StopOutcome, SubmitJob,
};
use snakepit_proto::bridge::WatchVariablesRequest;
use snakepit_proto::session::*;
use snakepit_proto::values;
use snakepit_proto::values::Arrays;
use tokio_stream::wrappers::ReceiverStream;

use super::serve::service;
use super::sessions::variables::commit_response;
use super::{Reply, Scope, watch, workflows};
use crate::failure::Failure;
use crate::jobs::keywords::Keywords;
use crate::jobs::{JobExt as _, ResolvedSubmit, Serial, add_job_id_to_error, check_arguments_size};
use crate::messages::convert::ResponseStream;
use crate::messages::requests;
use crate::telemetry::access::Kind;

service! {
    impl jobs_server::Jobs {
        type WatchWithJobsStream = ResponseStream<WatchUpdate>;
        type StreamJobStream = ResponseStream<JobUpdate>;
    }
    "CommitJobs" commit_jobs(CommitRequest) -> CommitJobsResponse = commit_jobs;
    "GetJob" get_job(GetJobRequest) -> Job = get_job;
    "ListJobs" list_jobs(ListJobsRequest) -> ListJobsResponse = list_jobs;
    "RetryJob" retry_job(RetryJobRequest) -> RetryJobResponse = retry_job;
    "RerunJob" rerun_job(RerunJobRequest) -> RetryJobResponse = rerun_job;
    "PlanRetry" plan_retry(RerunJobRequest) -> RetryPlan = plan_retry;
    "CancelJobs" cancel_jobs(CancelJobsRequest) -> CancelJobsResponse = cancel_jobs;
    "PauseJobs" pause_jobs(PauseJobsRequest) -> PauseJobsResponse = pause_jobs;
    "StopJob" stop_job(StopJobRequest) -> StopJobResponse = stop_job;
    "WatchWithJobs" watch_with_jobs(WatchVariablesRequest) -> ResponseStream<WatchUpdate> = watch_with_jobs;
    "GetStep" get_step(GetStepRequest) -> GetStepResponse = get_step;
    "PutStep" put_step(PutStepRequest) -> PutStepResponse = put_step;
    "StreamJob" stream_job(StreamJobRequest) -> ResponseStream<JobUpdate> = stream_job;
    "AnswerJob" answer_job(AnswerJobRequest) -> AnswerJobResponse = workflows::answer_job;
    "LoadJournal" load_journal(LoadJournalRequest) -> LoadJournalResponse = workflows::load_journal;
    "AppendJournal" append_journal(AppendJournalRequest) -> AppendJournalResponse = workflows::append_journal;
    "PollWaits" poll_waits(PollWaitsRequest) -> PollWaitsResponse = workflows::poll_waits;
}

pub(crate) async fn commit_jobs(
    scope: Scope,
    mut request: CommitRequest,
) -> Reply<CommitJobsResponse> {
    let (replica, context) = (&scope.node.replica, &scope.context);
    let (jobs, catalog) = (&scope.node.jobs, &scope.node.catalog);
    let session_id = jobs.resolve_session(context, &request.session_id).await?;
    let submits = std::mem::take(&mut request.submits);
    let commit = requests::commit(request)?;
    let has_session = !commit.session_id.is_empty();
    if !has_session && (submits.is_empty() || commit != Commit::default()) {
        return Err(Failure::Invalid(
            "a request without a session can only submit jobs; hint: name the session, or send only submits".into(),
        ));
    }
    for submit in &submits {
        // Check the size before the submits are cloned.
        let bytes = submit.parameters.values().map(|any| any.value.len()).sum();
        check_arguments_size(&submit.name, bytes, replica.settings.limits.value_bytes_max)?;
    }
    jobs.reject_self_submit(context, &session_id, &submits, false)?;
    let submits = match catalog
        .resolve_serial_flags(submits.clone(), has_session, &context.origin.worker)
        .await
    {
        Ok(resolved) => resolved,
        Err(failure) => {
            // This may be a retry of a request that succeeded before the tool changed. If an answer is stored for the
            // request, propose it anyway, so that the state machine returns that answer.
            let earlier_answer = replica.stored_answer(context, &session_id).await?;
            earlier_answer.ok_or(failure)?;
            let serial = match has_session {
                true => Serial::Provisional,
                false => Serial::No,
            };
            let to_resolved = |submit: snakepit_proto::session::Submit| ResolvedSubmit {
                pool: Ok(submit.pool.clone()),
                submit,
                serial,
                keywords: Keywords::Distinct,
                has_earlier_workers: false,
            };
            submits.into_iter().map(to_resolved).collect()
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
        submit: jobs
            .prepare_jobs(context, &commit.session_id, submits)
            .await?,
        commit,
        end: None,
    };
    let id_of = |job: &SubmitJob| JobId::new(&job.name, &response.session_id);
    let first_job_id = body.submit.first().map(id_of);
    let committed = replica.commit_jobs(context, body).await;
    let (index, answer) =
        committed.map_err(|failure| add_job_id_to_error(failure, first_job_id))?;
    response.changed = commit_response(&scope, &response.session_id, answer)?.changed;
    Ok((index, response))
}

pub(crate) async fn retry_job(scope: Scope, request: RetryJobRequest) -> Reply<RetryJobResponse> {
    let request = RerunJobRequest {
        session_id: request.session_id,
        name: request.name,
        position: request.position,
        force: request.force,
        ..RerunJobRequest::default()
    };
    rerun_job(scope, request).await
}

pub(crate) async fn rerun_job(
    scope: Scope,
    mut request: RerunJobRequest,
) -> Reply<RetryJobResponse> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    request.session_id = jobs.resolve_session(context, &request.session_id).await?;
    let tools = &*scope.node.catalog;
    Ok((
        jobs.retry_job(context, &request, tools).await?,
        RetryJobResponse {},
    ))
}

pub(crate) async fn plan_retry(scope: Scope, mut request: RerunJobRequest) -> Reply<RetryPlan> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    request.session_id = jobs.resolve_session(context, &request.session_id).await?;
    let tools = &*scope.node.catalog;
    jobs.plan_retry(context, &request, tools).await
}

pub(crate) async fn cancel_jobs(
    scope: Scope,
    request: CancelJobsRequest,
) -> Reply<CancelJobsResponse> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    let session_id = jobs.resolve_session(context, &request.session_id).await?;
    let (names, outcome) = (request.names, StopOutcome::Cancelled);
    let (position, is_workflow) = (request.position, scope.node.catalog.workflow_test());
    let (index, cancelled) = jobs
        .cancel_jobs(context, &session_id, names, position, outcome, &is_workflow)
        .await?;
    Ok((index, CancelJobsResponse { cancelled }))
}

pub(crate) async fn stop_job(scope: Scope, request: StopJobRequest) -> Reply<StopJobResponse> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    let session_id = jobs.resolve_session(context, &request.session_id).await?;
    let (names, outcome) = (vec![request.name], StopOutcome::Requested);
    let (position, is_workflow) = (request.position, scope.node.catalog.workflow_test());
    let (index, unfinished_jobs) = jobs
        .cancel_jobs(context, &session_id, names, position, outcome, &is_workflow)
        .await?;
    let stopped = !unfinished_jobs.is_empty();
    Ok((index, StopJobResponse { stopped }))
}

async fn pause_jobs(scope: Scope, request: PauseJobsRequest) -> Reply<PauseJobsResponse> {
    let (replica, PauseJobsRequest { node, paused }) = (&scope.node.replica, request);
    // If a mistyped id were accepted, the operator would go on to stop a node that is still starting jobs.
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
    let (index, _) = scope
        .propose_and_check_existed(Body::PauseJobs(body))
        .await?;
    let read = async {
        replica.wait_until_applied(&scope.context, index).await?;
        let read = replica.read_blocking(|state| Ok(state.rows().pauses()?));
        read.await
    };
    let pauses = read
        .await
        .map_err(|failure| failure.mark_partly_done(str::to_owned))?;
    let response = PauseJobsResponse {
        all_paused: pauses.all,
        paused_nodes: pauses.nodes.into_iter().collect(),
    };
    Ok((index, response))
}

/// Returns one job, with its result or progress.
pub(crate) async fn get_job(mut scope: Scope, mut request: GetJobRequest) -> Reply<Job> {
    let (node, context) = (&scope.node, &mut scope.context);
    let jobs = &node.jobs;
    request.session_id = jobs.resolve_session(context, &request.session_id).await?;
    let (index, mut job) = jobs.get_job(context, &request).await?;
    let are_values_hidden = job.refusal_kind == snakepit_machine::RejectionKind::Denied.name();
    // Approvers are meant to read their questions without the job's values.
    if are_values_hidden && job.questions.is_empty() {
        context.record_access(Kind::Denial, &job.session_id, &job.refusal);
    }
    node.catalog.explain_jobs(slice::from_mut(&mut job)).await?;
    if let Some(result) = job.result.take() {
        job.result = Some(node.dispatcher.convert_arrays(result, context.arrays).await);
    }
    if job.is_in(JobState::Running)
        && (job.refusal.is_empty() || job.refusal_kind == "history")
        && let Some(progress) = node.dispatcher.job_progress(job.node, &job.call_id).await
        && (jobs.may_see_items(context, &job.session_id, &job.name)).await?
    {
        match progress.value {
            // Progress values are small, so they are converted inline.
            Some(raw) if context.arrays == Arrays::Json && values::is_raw(&raw) => {
                let json = values::without_raw(&raw, &progress.binary_value);
                job.progress = json.ok().map(|(any, _)| any);
            }
            value => (job.progress, job.binary_progress) = (value, progress.binary_value),
        }
    }
    Ok((index, job))
}

pub(crate) async fn list_jobs(scope: Scope, request: ListJobsRequest) -> Reply<ListJobsResponse> {
    let filter = JobFilter::from(&request);
    let (index, mut page, states) = scope.node.jobs.list_jobs(&scope.context, request).await?;
    scope.node.catalog.explain_jobs(&mut page.jobs).await?;
    if !states.contains(&JobState::Running) {
        page.jobs.retain(|job| !job.is_in(JobState::Running));
    }
    // Only now are all reasons final.
    page.jobs.retain(|job| filter.matches(job));
    page.filtered = true;
    Ok((index, page))
}

/// Streams a job's items, followed by its outcome.
pub(crate) async fn stream_job(
    Scope { node, context }: Scope,
    mut request: StreamJobRequest,
) -> Reply<ResponseStream<JobUpdate>> {
    let jobs = &node.jobs;
    request.session_id = jobs.resolve_session(&context, &request.session_id).await?;
    Ok((0, node.router.stream_job(context, request).await?))
}

async fn watch_with_jobs(
    scope: Scope,
    request: WatchVariablesRequest,
) -> Reply<ResponseStream<WatchUpdate>> {
    let (index, started) = watch::watch(scope, request, true).await?;
    Ok((index, Box::pin(ReceiverStream::new(started.updates))))
}

async fn get_step(scope: Scope, request: GetStepRequest) -> Reply<GetStepResponse> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    Ok((0, jobs.get_step(context, request.digest.into()).await?))
}

async fn put_step(scope: Scope, request: PutStepRequest) -> Reply<PutStepResponse> {
    let (index, existed) = scope.node.jobs.put_step(&scope.context, request).await?;
    Ok((index, PutStepResponse { existed }))
}
