//! Whose a job is, who sees its values, and whether it may still run.

use snakepit_machine::{ID_BYTES_MAX, JobRow, JobRows as _, Origin, RowsExt as _, attempt_of};

use super::Jobs;
use crate::failure::{Failure, check_length};
use crate::gate::{roles_may_audit, roles_may_call};
use crate::replica::options::{JOBS_PREFIX, VerifiedUser, has_jobs_mark, jobs_session};
use crate::replica::{Replica, RequestContext};

impl Jobs {
    /// The user for whom a request acts; empty if its caller has had no token.
    pub(super) fn user_of(&self, context: &RequestContext) -> Result<String, Failure> {
        let Origin {
            principal, call_id, ..
        } = &*context.origin;
        let name = principal.name.split('/').next().unwrap_or_default();
        if !principal.verified || name == VerifiedUser::NODE_KEY {
            return Ok(String::new());
        }
        // The Unix user who runs a node is verified too, and a user of the cluster can have the same name.
        let rows = self.replica.state.rows();
        let is_user = if call_id.is_empty() {
            context.user.is_some()
        } else if let Some(job) = rows.job_of_call(call_id)? {
            !job.user.is_empty()
        } else {
            // An ordinary call has only its principal. If in doubt, the job gets the limits of the user.
            self.replica.user.as_deref() != Some(name) || rows.users()?.contains_key(name)
        };
        Ok(if is_user { name } else { "" }.to_owned())
    }

    /// The session of the jobs that a request means: the one that it names, or else the caller's own. Fails if the caller
    /// may not use it. A tool without a session may use that of its caller. So it can submit the next step, and read the
    /// results of earlier ones.
    pub(crate) async fn enter_jobs(
        &self,
        context: &RequestContext,
        requested: &str,
    ) -> Result<String, Failure> {
        check_length("session_id", requested, ID_BYTES_MAX)?;
        let mut session_id = requested.to_owned();
        if requested.is_empty() || requested.starts_with(JOBS_PREFIX) {
            let own = jobs_session(&self.user_of(context)?);
            if requested.is_empty() {
                session_id.clone_from(&own);
            }
            if has_jobs_mark(&self.replica.state, &session_id)? != Some(true) {
                // Another node may have created or deleted it a moment ago.
                self.replica.barrier(context).await?;
            }
            let is_free = self.is_free_for_jobs(&session_id)?;
            if requested.is_empty() && !is_free {
                return Err(id_is_taken(&own));
            }
            let has_session = context
                .call
                .as_ref()
                .is_some_and(|call| !call.session_id.is_empty());
            if is_free && session_id == own && !has_session {
                context.own_jobs.get_or_init(|| own);
            }
        }
        context.check_session(&session_id)?;
        Ok(session_id)
    }

    /// Whether no ordinary session has this id.
    pub(super) fn is_free_for_jobs(&self, session_id: &str) -> Result<bool, Failure> {
        Ok(has_jobs_mark(&self.replica.state, session_id)? != Some(false))
    }

    /// Fails if the caller may not see the arguments, the progress and the result of a job. Its tool may have read
    /// variables that other users of the session may not read.
    pub(super) fn check_sees_values(
        &self,
        context: &RequestContext,
        job: &JobRow,
    ) -> Result<(), Failure> {
        // A caller that needs no token can read the log, as auditors can. A tool has none of these rights.
        let reads_log = |user: &VerifiedUser| roles_may_audit(&user.roles);
        if (context.call.is_none() && context.user.as_deref().is_none_or(reads_log))
            || job.belongs_to(&self.user_of(context)?)
        {
            return Ok(());
        }
        // A job that somebody else has retried still needs the results of its submitter's other jobs.
        let reader = self
            .replica
            .state
            .rows()
            .job_of_call(&context.origin.call_id)?;
        if reader.is_some_and(|reader| job.belongs_to(reader.submitter())) {
            return Ok(());
        }
        Err(Failure::denied(format!(
            "the arguments and result of job {} are visible only to the user who submitted it and to auditors; hint: \
             to share results, have the tool write them to the session",
            job.id()
        )))
    }

    /// Why a job of this user must not start in this session; `None` if it may.
    pub(crate) fn job_user_refusal(
        &self,
        name: &str,
        session_id: &str,
    ) -> Result<Option<String>, Failure> {
        if name.is_empty() {
            return Ok(None);
        }
        let users = self.replica.state.rows().users()?;
        let user = users.get(name).map(|row| VerifiedUser::of_row(name, row));
        let problem = match user.map(|user| user.in_store(&self.replica.state)) {
            None => "was removed",
            Some(user) if !roles_may_call(&user.roles) => "may no longer call tools",
            Some(user) if !user.may_use_jobs(session_id) => "may no longer use its session",
            Some(_) => return Ok(None),
        };
        Ok(Some(format!(
            "its user {name} {problem}; hint: an administrator can retry the job"
        )))
    }
}

impl Replica {
    /// The user who limits the sessions of a job that asks for all of them; `None` if the job has none.
    pub(crate) fn user_of_job(&self, call_id: &str) -> Result<Option<VerifiedUser>, Failure> {
        if attempt_of(call_id).is_none() {
            return Err(Failure::denied(
                "only a job can use other sessions than that of its call; hint: connect to a node as a client".into(),
            ));
        }
        let rows = self.state.rows();
        let Some(job) = rows.job_of_call(call_id)? else {
            return Err(Failure::Refused(
                "the attempt that made this request has ended; hint: finish all requests before the tool returns".into(),
            ));
        };
        let name = job.user.as_str();
        if name.is_empty() {
            return Ok(None);
        }
        let users = rows.users()?;
        let Some(row) = users.get(name) else {
            return Err(Failure::denied(format!(
                "the job's user {name} was removed; hint: an administrator can retry the job"
            )));
        };
        Ok(Some(VerifiedUser::of_row(name, row).in_store(&self.state)))
    }
}

pub(super) fn id_is_taken(session_id: &str) -> Failure {
    Failure::Refused(format!(
        "jobs without a session would be kept in {session_id}, but an ordinary session has this id; hint: give the job a session, or delete that one"
    ))
}

impl RequestContext {
    /// Fails if a tool has sent the request. It would hold its worker and its turn, which the job may need.
    pub(crate) fn check_may_wait(&self) -> Result<(), Failure> {
        match &self.call {
            None => Ok(()),
            Some(call) => Err(Failure::Refused(format!(
                "tool {} cannot wait for a job, because that could deadlock; hint: submit the job, then submit the next step with when_ended",
                call.tool
            ))),
        }
    }
}
