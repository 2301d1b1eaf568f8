//! Decides which user a job belongs to, who may read its values, and whether it may still run.

use snakepit_machine::{
    ID_BYTES_MAX, JOBS_PREFIX, JobRow, JobRows as _, RowsExt as _, jobs_session,
};
use snakepit_schedule::session::PRINCIPAL_PREFIX;

use super::Jobs;
use crate::failure::{Failure, check_length};
use crate::request::{Permission, RequestContext, VerifiedUser, has_jobs_config};

impl Jobs {
    /// Returns the user on whose behalf a request acts, or an empty string if the caller had no token.
    pub(super) fn resolve_user(&self, context: &RequestContext) -> Result<String, Failure> {
        let (principal, call_id) = (&context.origin.principal, &context.origin.call_id);
        let name = principal.name.split('/').next().unwrap_or_default();
        if !principal.verified
            || name == VerifiedUser::NODE_KEY
            || name.starts_with(PRINCIPAL_PREFIX)
        {
            return Ok(String::new());
        }
        // The Unix user who runs the node is also verified, and may have the same name as a cluster user.
        let rows = self.replica.state.rows();
        let is_user = if call_id.is_empty() {
            context.user.is_some()
        } else if let Some(job) = rows.job_of_call(call_id)? {
            !job.user.is_empty()
        } else {
            // A direct call only carries its principal. If in doubt, apply the user's restrictions.
            self.replica.user.as_deref() != Some(name) || rows.users()?.contains_key(name)
        };
        Ok(if is_user { name } else { "" }.to_owned())
    }

    /// Resolves the session that a job request refers to: the one it names, or else the caller's jobs session. Fails if
    /// the caller may not access it. A tool without a session may use its caller's jobs session, to submit follow-up
    /// jobs and read earlier results.
    pub(crate) async fn resolve_session(
        &self,
        context: &RequestContext,
        requested: &str,
    ) -> Result<String, Failure> {
        check_length("session_id", requested, ID_BYTES_MAX)?;
        let mut session_id = requested.to_owned();
        if requested.is_empty() || requested.starts_with(JOBS_PREFIX) {
            let callers_jobs_session = jobs_session(&self.resolve_user(context)?);
            if requested.is_empty() {
                session_id.clone_from(&callers_jobs_session);
            }
            if has_jobs_config(&self.replica.state, &session_id)? != Some(true) {
                // The session may have just been created or deleted through another node.
                self.replica.barrier(context).await?;
            }
            let is_usable = self.is_usable_for_jobs(&session_id)?;
            if requested.is_empty() && !is_usable {
                return Err(session_id_taken_error(&callers_jobs_session));
            }
            let call = context.call.as_ref();
            let has_session = call.is_some_and(|call| !call.session_id.is_empty());
            if is_usable && session_id == callers_jobs_session && !has_session {
                context
                    .granted_jobs_session
                    .get_or_init(|| callers_jobs_session);
            }
        }
        context.check_session(&session_id)?;
        Ok(session_id)
    }

    /// Whether this id can be used for a jobs session, which is true unless an ordinary session has it.
    pub(super) fn is_usable_for_jobs(&self, session_id: &str) -> Result<bool, Failure> {
        Ok(has_jobs_config(&self.replica.state, session_id)? != Some(false))
    }

    /// Fails if the caller may not see a job's arguments, progress and result. Access to the session isn't enough,
    /// because the tool may have read variables that the session's other users can't.
    pub(crate) fn check_may_read_values(
        &self,
        context: &RequestContext,
        job: &JobRow,
    ) -> Result<(), Failure> {
        // Auditors and callers that need no token could read the values from the event log anyway. Tools can't.
        if context.may_read_log() || job.belongs_to(&self.resolve_user(context)?) {
            return Ok(());
        }
        // The caller may be a job that another user has retried. It still needs the results of its original submitter's
        // other jobs.
        let rows = self.replica.state.rows();
        let calling_job = rows.job_of_call(&context.origin.call_id)?;
        if calling_job.is_some_and(|calling_job| job.belongs_to(calling_job.submitter())) {
            return Ok(());
        }
        Err(Failure::denied(format!(
            "the arguments and result of job {} are visible only to the user who submitted it and to auditors; hint: \
             to share results, have the tool write them to the session",
            job.id()
        )))
    }

    /// Returns why user `name` may no longer run a job in this session, or `None` if they may.
    pub(crate) fn reason_to_deny_start(
        &self,
        name: &str,
        session_id: &str,
    ) -> Result<Option<String>, Failure> {
        if name.is_empty() {
            return Ok(None);
        }
        let users = self.replica.state.rows().users()?;
        let user = users.get(name).map(|row| VerifiedUser::from_row(name, row));
        let problem = match user.map(|user| user.with_jobs_restriction(&self.replica.state)) {
            None => "was removed",
            Some(user) if !user.can(Permission::Call) => "may no longer call tools",
            Some(user) if !user.may_use_jobs(session_id) => "may no longer use its session",
            Some(_) => return Ok(None),
        };
        Ok(Some(format!(
            "its user {name} {problem}; hint: an administrator can retry the job"
        )))
    }
}

pub(super) fn session_id_taken_error(session_id: &str) -> Failure {
    Failure::Refused(format!(
        "jobs without a session would be kept in {session_id}, but an ordinary session has this id; hint: give the job a session, or delete that one"
    ))
}
