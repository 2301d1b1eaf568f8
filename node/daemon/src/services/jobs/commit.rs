//! Submits jobs, alone or together with changes of variables.

use snakepit_machine::{Commit, CommitJobs};
use snakepit_proto::session::{CommitJobsResponse, CommitRequest};

use crate::failure::Failure;
use crate::messages::requests;
use crate::replica::{MarkedSubmit, Serial, check_arguments_size};
use crate::services::sessions::commit::respond;
use crate::services::{Reply, Scope};

pub(crate) async fn handle(scope: Scope, mut request: CommitRequest) -> Reply<CommitJobsResponse> {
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
        .router
        .job_tools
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
