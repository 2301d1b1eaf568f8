//! The handlers of the `Jobs` service that concern workflows.

use snakepit_machine::CommitJobs;
use snakepit_proto::session::*;

use super::{Reply, Scope};
use crate::failure::Failure;
use crate::messages::requests;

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

pub(super) async fn append_journal(
    scope: Scope,
    mut request: AppendJournalRequest,
) -> Reply<AppendJournalResponse> {
    let (jobs, context) = (&scope.node.jobs, &scope.context);
    let job = jobs.calling_job(context)?;
    let Some(mut commit) = request.commit.take() else {
        let index = jobs
            .append_journal(context, &job, request, CommitJobs::default())
            .await?;
        return Ok((index, AppendJournalResponse::default()));
    };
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
    let submits = scope
        .node
        .catalog
        .resolve_serial_flags(submits, !job.without_session, &context.origin.worker)
        .await?;
    let changes = CommitJobs {
        submit: jobs.prepare_jobs(context, session_id, submits).await?,
        commit: requests::commit(commit)?,
        end: None,
    };
    // This saves asking the leader for the commit index afterwards.
    let _demand = scope.node.replica.group.applied_index().follow();
    let index = jobs.append_journal(context, &job, request, changes).await?;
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
