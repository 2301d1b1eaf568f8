//! Validates and proposes new jobs. Submits are idempotent: each job carries a digest of its arguments and options, so
//! submitting an identical job again is a no-op.

use std::collections::BTreeMap;
use std::mem::take;

use prost::Message as _;
use snakepit_client::JobId;
use snakepit_json::{READS_JSON, canonical};
use snakepit_machine::wording::without_hint;
use snakepit_machine::{
    Answer, Body, CALL_EXTRA_BYTES_MAX, Commit, CommitJobs, CreateSession, EARLIER_WORKERS,
    JobOptions, JobRows as _, Origin, Reason, Rejection, Replace, RowsExt as _, SERIAL_GUESS,
    SubmitJob, attempt_of, check_job_name, submit_digest,
};
use snakepit_proto::bridge::ExecuteToolRequest;
use snakepit_proto::session::Submit;
use snakepit_raft::Consistency;
use snakepit_schedule::cron;

use super::Jobs;
use super::keywords::{Keywords, UNCHECKED_KEY};
use super::permissions::session_id_taken_error;
use crate::failure::{Failure, request_id_reused};
use crate::request::{JOBS_CONFIG, RequestContext, has_jobs_config, stored_or_current};
use crate::telemetry::correlation::METADATA_KEY as CORRELATION_ID;
use crate::telemetry::trace::{TRACEPARENT, TRACESTATE};

/// Maximum number of jobs in one request.
const SUBMITS_MAX: usize = 2_000;
/// The TTL of the implicit sessions that store jobs without a session, before clamping to the configured limits.
/// Finished jobs expire with their session.
const JOBS_SESSION_TTL_MS: u64 = 30 * 24 * 3_600_000;
/// The metadata key that marks a session as a fork made by `snakepit call replay`.
pub(crate) const REPLAY_METADATA_KEY: &str = "snakepit.replay";
/// The metadata key that marks a job as submitted by a streaming call.
pub(crate) const STREAMED_KEY: &str = "snakepit_streamed";

/// A submit, and what depends on its tool.
#[derive(Debug)]
pub(crate) struct ResolvedSubmit {
    /// As it was sent, because its digest must not depend on the pools that exist.
    pub submit: Submit,
    /// The pool that the submit names or that was chosen for it, or else why its tool is ambiguous.
    pub pool: Result<String, String>,
    pub serial: Serial,
    pub keywords: Keywords,
    /// See [`EARLIER_WORKERS`].
    pub has_earlier_workers: bool,
}

/// Whether a job must wait for the earlier serial jobs of its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Serial {
    No,
    Yes,
    /// The tool isn't known yet, so the job is treated as serial until that is disproved.
    Provisional,
}

/// Converts a call to the submit that runs it as a job. Omits everything that can differ between retries of the call.
pub(crate) fn call_to_submit(request: ExecuteToolRequest, name: impl Into<String>) -> Submit {
    let mut metadata = request.metadata;
    metadata.remove(READS_JSON);
    metadata.remove("timeout_ms");
    metadata.remove("idempotency_key");
    let idempotent = metadata.remove("idempotent");
    Submit {
        name: name.into(),
        tool: request.tool_name,
        parameters: request.parameters,
        binary_parameters: request.binary_parameters,
        parameters_if_declared: request.parameters_if_declared,
        pool: metadata.remove("pool").unwrap_or_default(),
        idempotent: idempotent
            .is_some_and(|text| text == "true")
            .then_some(true),
        metadata,
        ..Submit::default()
    }
}

impl Jobs {
    /// Submits jobs. An empty `session_id` submits them without a session. Returns the log index and the id of the
    /// session that stores them.
    pub(crate) async fn submit_jobs(
        &self,
        context: &RequestContext,
        session_id: &str,
        submits: Vec<ResolvedSubmit>,
    ) -> Result<(u64, String), Failure> {
        let prepared_jobs = self.prepare_jobs(context, session_id, submits).await?;

        let storage_session_id = self.resolve_session(context, session_id).await?;
        if session_id.is_empty()
            && has_jobs_config(&self.replica.state, &storage_session_id)?.is_none()
        {
            self.create_jobs_session(context, &storage_session_id)
                .await?;
        }
        let first_job_id = prepared_jobs
            .first()
            .map(|job| JobId::new(&job.name, &storage_session_id));
        let body = submit_command(&storage_session_id, prepared_jobs);
        // The jobs session may disappear before the commit. Keep a copy of the command, to recreate it and try again.
        let retry_body = session_id.is_empty().then(|| body.clone());
        let commit_result = match (self.replica.commit_jobs(context, body).await, retry_body) {
            (Err(Failure::Rejected(rejection)), Some(body))
                if rejection.missing_session().is_some() =>
            {
                self.create_jobs_session(context, &storage_session_id)
                    .await?;
                self.replica.commit_jobs(context, body).await
            }
            (commit_result, _) => commit_result,
        };
        match commit_result.map_err(|failure| add_job_id_to_error(failure, first_job_id))? {
            (index, Answer::Committed { .. }) => Ok((index, storage_session_id)),
            _ => Err(request_id_reused()),
        }
    }

    /// Creates the caller's jobs session.
    async fn create_jobs_session(
        &self,
        context: &RequestContext,
        session_id: &str,
    ) -> Result<(), Failure> {
        let limits = &self.replica.settings.limits;
        let body = Body::CreateSession(CreateSession {
            session_id: session_id.to_owned(),
            metadata: BTreeMap::new(),
            ttl_ms: JOBS_SESSION_TTL_MS.clamp(limits.ttl_min_ms, limits.ttl_max_ms),
            config: JOBS_CONFIG,
            subject: String::new(),
        });
        // The client's request id is reserved for the submit. A fresh one lets the node resend this command safely.
        let origin = Origin {
            request_id: format!("jobs:{}", uuid::Uuid::now_v7()),
            is_repeat: false,
            ..(*context.origin).clone()
        };
        let proposed = self.replica.propose_with_origin(context, origin, body);
        let (index, _) = proposed.await?;
        self.replica.wait_until_applied(context, index).await?;
        match self.is_usable_for_jobs(session_id)? {
            true => Ok(()),
            false => Err(session_id_taken_error(session_id)),
        }
    }

    /// Validates submits and converts them to the jobs of a command. If `session_id` is empty, their tools run without
    /// a session.
    pub(crate) async fn prepare_jobs(
        &self,
        context: &RequestContext,
        session_id: &str,
        mut submits: Vec<ResolvedSubmit>,
    ) -> Result<Vec<SubmitJob>, Failure> {
        if submits.len() > SUBMITS_MAX {
            return Err(Rejection::invalid(format!(
                "the request submits {} jobs, the limit is {SUBMITS_MAX}; hint: submit fewer at once",
                submits.len()
            ))
            .because(Reason::TooLarge)
            .into());
        }
        if submits.is_empty() {
            return Ok(Vec::new());
        }
        for resolved in &mut submits {
            let (submit, keywords) = (&resolved.submit, &mut resolved.keywords);
            if let Err(ambiguity) = &resolved.pool
                && !Box::pin(self.is_stored(context, session_id, submit)).await?
            {
                return Err(Failure::Refused(ambiguity.clone()));
            }
            if *keywords != Keywords::Distinct {
                Box::pin(self.check_keywords(context, session_id, submit, keywords)).await?;
            }
        }
        let template = self.job_template(context, session_id).await?;
        let now_ms = self.now_ms(context).await?;
        let prepare_job = |resolved| self.prepare_job(context, resolved, template.clone(), now_ms);
        let jobs = submits
            .into_iter()
            .map(prepare_job)
            .collect::<Result<_, _>>()?;
        let mut jobs = choose_digests(self, context, session_id, jobs).await?;
        self.derive_keys(context, session_id, &mut jobs).await?;
        Ok(jobs)
    }

    /// Whether a submit can't create a job, because it finds a stored one.
    pub(super) async fn is_stored(
        &self,
        context: &RequestContext,
        session_id: &str,
        submit: &Submit,
    ) -> Result<bool, Failure> {
        let (replica, session_id) = (
            &self.replica,
            self.resolve_session(context, session_id).await?,
        );
        if submit.replace {
            return Ok(replica.stored_answer(context, &session_id).await?.is_some());
        }
        replica.catch_up_for(context).await?;
        Ok(replica
            .state
            .rows()
            .job(&session_id, &submit.name)?
            .is_some())
    }

    /// Fails if a running job submits a job with its own name. That would either do nothing, or cancel the job before
    /// its remaining writes. Only the commit that finishes the job can reuse the name.
    pub(crate) fn reject_self_submit(
        &self,
        context: &RequestContext,
        session_id: &str,
        submits: &[Submit],
        is_from_atomic_tool: bool,
    ) -> Result<(), Failure> {
        let call_id = &context.origin.call_id;
        let Some(id) = attempt_of(call_id) else {
            return Ok(());
        };
        let attempt = self.replica.state.rows().attempt(id)?;
        let Some(running_attempt) = attempt.filter(|attempt| attempt.session_id == session_id)
        else {
            return Ok(());
        };
        let ends_job = is_from_atomic_tool && id == call_id;
        // A cron job may resubmit itself, because it stays open anyway.
        let is_allowed = |submit: &Submit| {
            submit.name != running_attempt.name
                || !submit.cron.is_empty()
                || (submit.replace && ends_job)
        };
        if submits.iter().all(is_allowed) {
            return Ok(());
        }
        Err(Failure::Invalid(format!(
            "job {} cannot submit its own name while it runs; hint: give the next job another name, or use replace_job in an atomic tool",
            running_attempt.name
        )))
    }

    /// Returns a template with the fields that all jobs in a request share.
    pub(super) async fn job_template(
        &self,
        context: &RequestContext,
        session_id: &str,
    ) -> Result<SubmitJob, Failure> {
        let ids = [
            (CORRELATION_ID, context.correlation_id.get()),
            (TRACEPARENT, context.trace.parent.clone()),
            (TRACESTATE, context.trace.state.clone()),
        ];
        let ids = ids.into_iter().filter(|(_, id)| !id.is_empty());
        let cancel_reason = match self.is_replayed(context, session_id).await? {
            true => "a replay of a call has submitted it",
            false => "",
        };
        Ok(SubmitJob {
            user: self.resolve_user(context)?,
            metadata: ids.map(|(key, id)| (key.to_owned(), id)).collect(),
            without_session: session_id.is_empty(),
            cancel_reason: cancel_reason.to_owned(),
            ..SubmitJob::default()
        })
    }

    /// Whether the request comes from a tool whose call is being replayed. Its follow-up jobs must not run a second
    /// time.
    async fn is_replayed(
        &self,
        context: &RequestContext,
        session_id: &str,
    ) -> Result<bool, Failure> {
        if context.origin.call_id.is_empty() || session_id.is_empty() {
            return Ok(false);
        }
        if self.replica.state.rows().session(session_id)?.is_none() {
            // The fork may have just been created through another node.
            self.replica.catch_up_for(context).await?;
        }
        let session = self.replica.state.rows().session(session_id)?;
        Ok(session.is_some_and(|session| session.metadata.contains_key(REPLAY_METADATA_KEY)))
    }

    /// Returns this node's estimate of the cluster time, without contacting the leader.
    pub(super) async fn now_ms(&self, context: &RequestContext) -> Result<u64, Failure> {
        let group = &self.replica.group;
        let barrier = group.barrier(Consistency::Stale, context.deadline);
        Ok(barrier.await?.time_ms)
    }

    /// Validates a submit and merges it into the template `job`. The job gets the *text digest*, which hashes its
    /// arguments exactly as they were sent. Also returns the other digests that [`choose_digests`] may pick instead.
    fn prepare_job(
        &self,
        context: &RequestContext,
        ResolvedSubmit {
            mut submit,
            pool,
            serial,
            keywords,
            has_earlier_workers,
        }: ResolvedSubmit,
        mut job: SubmitJob,
        now_ms: u64,
    ) -> Result<(SubmitJob, TextDigests), Failure> {
        let limits = &self.replica.settings.limits;
        check_job_name(&submit.name)?;
        check_times(&submit, limits.ttl_max_ms)?;
        submit.cron = cron::normalize_schedule(take(&mut submit.cron));
        // These ids differ between otherwise identical submits, so keep them out of the arguments.
        let ids = [CORRELATION_ID, TRACEPARENT, TRACESTATE].into_iter();
        job.metadata
            .extend(ids.filter_map(|key| submit.metadata.remove_entry(key)));
        if serial == Serial::Provisional {
            job.metadata.insert(SERIAL_GUESS.to_owned(), String::new());
        }
        if has_earlier_workers {
            job.metadata.insert(EARLIER_WORKERS.into(), String::new());
        }
        let streamed = submit.metadata.remove_entry(STREAMED_KEY);
        let mut request = ExecuteToolRequest {
            parameters: take(&mut submit.parameters),
            binary_parameters: take(&mut submit.binary_parameters),
            metadata: take(&mut submit.metadata),
            ..ExecuteToolRequest::default()
        };
        // These fields only duplicate options, and depend on how the client spelled them, so they aren't digested.
        let reads_json = context
            .reads_json
            .then(|| (READS_JSON.into(), String::new()));
        let unchecked =
            (keywords == Keywords::Unchecked).then(|| (UNCHECKED_KEY.into(), String::new()));
        let undigested_fields = ExecuteToolRequest {
            metadata: [reads_json, streamed, unchecked]
                .into_iter()
                .flatten()
                .collect(),
            parameters_if_declared: take(&mut submit.parameters_if_declared),
            ..ExecuteToolRequest::default()
        };
        let bytes = request.encoded_len() + undigested_fields.encoded_len();
        check_arguments_size(&submit.name, bytes, limits.value_bytes_max)?;
        let name = take(&mut submit.name);
        let replace = match take(&mut submit.replace) {
            true => Replace::Always,
            false => Replace::Never,
        };
        let mut arguments = request.encode_to_vec();
        // Only some clients send the dtypes of nested arrays, but equal submits of all clients must match.
        request
            .metadata
            .retain(|key, _| !key.starts_with("dtypes:"));
        let without_dtypes = request.encode_to_vec();
        canonical::rewrite(request.parameters.values_mut());
        let encodings = [&arguments, &without_dtypes, &request.encode_to_vec()];
        let [as_sent, without_dtypes, digest] = encodings.map(|arguments| {
            let digest = digest(arguments, &submit);
            match submit.cron.is_empty() {
                true => digest,
                false => digest_with_caller(&digest, &job.user, &context.origin.principal.name),
            }
        });
        // Append the fields that weren't digested. This works because concatenated protobuf messages decode as one.
        arguments.extend(undigested_fields.encode_to_vec());
        let job = SubmitJob {
            name,
            replace,
            key: uuid::Uuid::new_v4().simple().to_string(),
            digest,
            arguments,
            options: JobOptions {
                idempotent: submit.idempotent,
                retries: submit.retries,
                retry_delay_ms: submit.retry_delay_ms,
                timeout_ms: submit.timeout_ms,
            },
            serial: serial != Serial::No,
            delay_ms: submit.delay_ms,
            start_ms: match submit.cron.as_str() {
                "" => submit.start_at_ms,
                text => cron::first_run_ms(text, now_ms).map_err(Failure::Invalid)?,
            },
            tool: submit.tool,
            pool: pool.unwrap_or_default(),
            when_ended: submit.when_ended,
            cron: submit.cron,
            ..job
        };
        Ok((job, [as_sent, without_dtypes]))
    }
}

/// Adds a job's id to the error of a submit that may have taken effect. The caller may not know the job's name, and
/// submitting again would create a second job.
pub(crate) fn add_job_id_to_error(failure: Failure, id: Option<JobId>) -> Failure {
    let Some(id) = id.filter(|_| failure.maybe_done()) else {
        return failure;
    };
    let message = |message: &str| {
        format!(
            "{}; job {id} may exist; hint: check with `snakepit job show {id}` before you submit it again",
            without_hint(message)
        )
    };
    failure.mark_partly_done(message).with_job_id(&id)
}

/// Builds a commit that submits jobs and changes nothing else.
pub(super) fn submit_command(session_id: &str, submit: Vec<SubmitJob>) -> CommitJobs {
    let commit = Commit {
        session_id: session_id.to_owned(),
        ..Commit::default()
    };
    CommitJobs {
        commit,
        submit,
        end: None,
    }
}

/// The former digests of a submit, see `request::former_ids`.
type TextDigests = [Vec<u8>; 2];

/// Gives each job its text digest if the same job is already stored under that one.
async fn choose_digests(
    job_service: &Jobs,
    context: &RequestContext,
    session_id: &str,
    jobs: Vec<(SubmitJob, TextDigests)>,
) -> Result<Vec<SubmitJob>, Failure> {
    let replica = &*job_service.replica;
    let differs = |(job, former): &(SubmitJob, TextDigests)| job.digest != former[0];
    if !jobs.iter().any(differs) {
        return Ok(jobs.into_iter().map(|(job, _)| job).collect());
    }
    let session_id = &match session_id {
        "" => job_service.resolve_session(context, "").await?,
        id => id.to_owned(),
    };
    let mut chosen = Vec::with_capacity(jobs.len());
    for (mut job, former) in jobs {
        if let Some(existing) = &replica.state.rows().job(session_id, &job.name)? {
            let is_stored = |digest| async move {
                let logged = replica.digest_as_logged(context, session_id, digest);
                Ok(submit_digest(&existing.digest) == logged.await?)
            };
            job.digest = stored_or_current(job.digest, former, is_stored).await?;
        }
        chosen.push(job);
    }
    Ok(chosen)
}

/// Fails if a job's arguments are too large for the log.
pub(crate) fn check_arguments_size(
    name: &str,
    bytes: usize,
    bytes_max: u64,
) -> Result<(), Rejection> {
    // The log allows some overhead for names and encryption.
    if bytes as u64 <= bytes_max + CALL_EXTRA_BYTES_MAX / 2 {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "the arguments of job {name} have {bytes} bytes, the limit value_bytes_max is {bytes_max}; hint: pass \
         large data by reference, because the log keeps arguments forever"
    ))
    .because(Reason::TooLarge)
    .with_limit("value_bytes_max"))
}

fn check_times(submit: &Submit, ttl_max_ms: u64) -> Result<(), Rejection> {
    let starts = [
        submit.delay_ms > 0,
        submit.start_at_ms > 0,
        !submit.cron.is_empty(),
    ];
    if starts.into_iter().filter(|is_set| *is_set).count() > 1 {
        return Err(Rejection::invalid(format!(
            "job {} has more than one of a delay, a start time and cron; hint: give only one",
            submit.name
        )));
    }
    match submit.timeout_ms {
        Some(0) => Err(Rejection::invalid(
            "the job's timeout is 0; hint: use at least one millisecond, or omit it",
        )),
        Some(ms) if ms > ttl_max_ms => Err(Rejection::invalid(format!(
            "the job's timeout is {ms} ms, the limit ttl_max_ms is {ttl_max_ms}; hint: use a shorter one"
        ))
        .with_limit("ttl_max_ms")),
        _ => Ok(()),
    }
}

/// Computes the digest that identifies duplicate submits. The log stores it, so it must never change between releases.
fn digest(arguments: &[u8], options: &Submit) -> Vec<u8> {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&options.encode_length_delimited_to_vec());
    hasher.update(arguments);
    hasher.finalize().as_bytes().to_vec()
}

/// Mixes the caller into a cron job's digest, so that cron jobs only match if they run as the same caller. Otherwise, a
/// service that switches users would keep the old user's job, which stops working when that user is removed.
pub(super) fn digest_with_caller(digest: &[u8], user: &str, principal: &str) -> Vec<u8> {
    let mut hasher = blake3::Hasher::new();
    hasher.update(digest);
    // User names can't contain a slash, so this is unambiguous.
    hasher.update(format!("{user}/{principal}").as_bytes());
    hasher.finalize().as_bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_has_the_bytes_of_the_first_release() {
        let options = Submit {
            tool: "t".into(),
            delay_ms: 5,
            retries: Some(0),
            ..Submit::default()
        };
        let expected = blake3::hash(b"\x07\x12\x01t\x40\x05\x68\x00arguments");
        assert_eq!(digest(b"arguments", &options), expected.as_bytes());
        let expected = blake3::hash(b"digestann/ann/web");
        assert_eq!(
            digest_with_caller(b"digest", "ann", "ann/web"),
            expected.as_bytes()
        );
    }

    #[test]
    fn a_retried_call_is_an_equal_submit() {
        let submit = |timeout_ms: &str| {
            let metadata = [
                ("timeout_ms", timeout_ms),
                ("idempotency_key", "k"),
                ("pool", "gpu"),
                ("types:x", "frame"),
            ];
            let request = ExecuteToolRequest {
                metadata: metadata.map(|(key, text)| (key.into(), text.into())).into(),
                ..ExecuteToolRequest::default()
            };
            call_to_submit(request, "name")
        };
        let first = submit("100");
        assert_eq!(first, submit("50"));
        assert_eq!((&*first.pool, first.timeout_ms), ("gpu", None));
        assert_eq!(Vec::from_iter(first.metadata.keys()), ["types:x"]);
    }
}
