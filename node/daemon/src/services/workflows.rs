//! The handlers of the `Jobs` service that concern workflows.

use std::sync::Arc;

use snakepit_machine::{CommitJobs, JobRow};
use snakepit_proto::session::*;

use super::{Node, Reply, Scope};
use crate::failure::Failure;
use crate::jobs::append_needs_id;
use crate::messages::requests;
use crate::request::RequestContext;

pub(crate) async fn answer_job(
    scope: Scope,
    request: AnswerJobRequest,
) -> Reply<AnswerJobResponse> {
    let index = scope.node.jobs.answer_job(&scope.context, request).await?;
    Ok((index, AnswerJobResponse {}))
}

pub(super) async fn load_journal(
    scope: Scope,
    request: LoadJournalRequest,
) -> Reply<LoadJournalResponse> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    let job = jobs.calling_job(context)?;
    let (mut response, entries) = jobs.load_journal(context, request.skip as usize).await?;
    for entry in entries {
        response
            .entries
            .push(jobs.encode_entry(context, &job.session_id, entry)?);
    }
    Ok((0, response))
}

/// For the workers of 0.10.0. Later ones send their appends on their stream (see `appends`).
pub(super) async fn append_journal(
    mut scope: Scope,
    request: AppendJournalRequest,
) -> Reply<AppendJournalResponse> {
    let request_id = &mut Arc::make_mut(&mut scope.context.origin).request_id;
    if request_id.is_empty() {
        *request_id = format!("commit:{}", uuid::Uuid::now_v7());
    }
    append(&scope.node, &scope.context, request).await
}

/// Appends entries to the journal of the calling attempt.
pub(super) async fn append(
    node: &Node,
    context: &RequestContext,
    mut request: AppendJournalRequest,
) -> Reply<AppendJournalResponse> {
    let job = node.jobs.calling_job(context)?;
    if let Some(commit) = request.commit.take() {
        // Boxed, so that it doesn't enlarge the future of every step.
        return Box::pin(append_with_commit(node, context, &job, request, commit)).await;
    }
    let changes = CommitJobs::default();
    let index = node
        .jobs
        .append_journal(context, &job, request, changes)
        .await?;
    Ok((index, AppendJournalResponse::default()))
}

async fn append_with_commit(
    node: &Node,
    context: &RequestContext,
    job: &JobRow,
    request: AppendJournalRequest,
    mut commit: CommitRequest,
) -> Reply<AppendJournalResponse> {
    let jobs = &node.jobs;
    if context.origin.request_id.is_empty() {
        return Err(append_needs_id());
    }
    // Such a job is stored in a shared session, which its worker must not change.
    if job.without_session && !(commit.changes.is_empty() && commit.seen.is_empty()) {
        return Err(Failure::Invalid(
            "the job has no session; hint: submit it with one".into(),
        ));
    }
    let session_id = if job.without_session {
        ""
    } else {
        &job.session_id
    };
    let submits = std::mem::take(&mut commit.submits);
    let submits = node
        .catalog
        .resolve_serial_flags(submits, !job.without_session, &context.origin.worker)
        .await?;
    let changes = CommitJobs {
        submit: jobs.prepare_jobs(context, session_id, submits).await?,
        commit: requests::commit(commit)?,
        end: None,
    };
    // This saves asking the leader for the commit index afterwards.
    let _demand = node.replica.group.applied_index().follow();
    let index = jobs.append_journal(context, job, request, changes).await?;
    let last = jobs.last_entry(context, index).await;
    let last = last.and_then(|last| jobs.encode_entry(context, &job.session_id, last));
    let last = last.map_err(|failure| failure.mark_partly_done(str::to_owned))?;
    Ok((index, AppendJournalResponse { last: Some(last) }))
}

pub(super) async fn poll_waits(
    scope: Scope,
    request: PollWaitsRequest,
) -> Reply<PollWaitsResponse> {
    let jobs = &scope.node.jobs;
    Ok((0, jobs.poll_waits(&scope.context, request).await?))
}
