//! Checks new jobs, and proposes them.

use std::collections::BTreeMap;
use std::mem::take;

use prost::Message as _;
use snakepit_json::{READS_JSON, canonical};
use snakepit_machine::{
    Answer, Body, CALL_EXTRA_BYTES_MAX, Command, Commit, CommitJobs, CreateSession,
    ISOLATION_SINCE, JOBS_SINCE, JobOptions, JobRows as _, Origin, Reason, Rejection, Replace,
    RowsExt as _, SERIAL_GUESS, SubmitJob, TouchSession, attempt_of, check_job_name, submit_digest,
};
use snakepit_proto::bridge::ExecuteToolRequest;
use snakepit_proto::session::Submit;
use snakepit_raft::{Consistency, ProposeError};

use super::permissions::id_is_taken;
use super::{Jobs, cron};
use crate::failure::{Failure, request_id_reused};
use crate::replica::options::{JOBS_CONFIG, has_jobs_mark};
use crate::replica::{Replica, RequestContext, stores_value_digests};
use crate::telemetry::correlation::METADATA_KEY as CORRELATION_ID;
use crate::telemetry::trace::{TRACEPARENT, TRACESTATE};

/// Maximum number of jobs in one request.
const SUBMITS_MAX: usize = 2_000;
/// Time to live of the sessions for jobs without one, within the limits. Ended jobs go with their session.
const JOBS_SESSION_TTL_MS: u64 = 30 * 24 * 3_600_000;
/// `snakepit call replay` puts this key into the metadata of its forks.
const REPLAY_MARK: &str = "snakepit.replay";

/// A submit, with what its tool says about it.
#[derive(Debug)]
pub(crate) struct MarkedSubmit {
    pub submit: Submit,
    pub serial: Serial,
}

/// Whether a job waits for its turn in its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Serial {
    No,
    Yes,
    /// Its tool is not known yet. It is serial until the tool turns out not to be.
    Guessed,
}

/// The job for the call of a durable tool. It lacks what can differ if the call is repeated.
pub(crate) fn submit_of(request: ExecuteToolRequest, name: impl Into<String>) -> Submit {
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
    /// Submit jobs. If the id of the session is empty, they have none. Returns the session that keeps them.
    pub(crate) async fn submit_jobs(
        &self,
        context: &RequestContext,
        session_id: &str,
        submits: Vec<MarkedSubmit>,
    ) -> Result<(u64, String), Failure> {
        let submit = self.new_jobs(context, session_id, submits).await?;
        let first = submit.first().map(|job| job.name.clone());
        let keeper = self.enter_jobs(context, session_id).await?;
        if session_id.is_empty() && has_jobs_mark(&self.replica.state, &keeper)?.is_none() {
            self.create_jobs_session(context, &keeper).await?;
        }
        let body = CommitJobs {
            commit: Commit {
                session_id: keeper.clone(),
                ..Commit::default()
            },
            submit,
            end: None,
        };
        let copy = session_id.is_empty().then(|| body.clone());
        let committed = match (self.replica.commit_jobs(context, body).await, copy) {
            (Err(Failure::Rejected(rejection)), Some(body))
                if rejection.missing_session().is_some() =>
            {
                self.create_jobs_session(context, &keeper).await?;
                self.replica.commit_jobs(context, body).await
            }
            (committed, _) => committed,
        };
        match committed.map_err(|failure| failure.of_submit(first.as_deref(), &keeper))? {
            (index, Answer::Committed { .. }) => Ok((index, keeper)),
            _ => Err(request_id_reused()),
        }
    }

    /// Create the session for the caller's jobs without one.
    async fn create_jobs_session(
        &self,
        context: &RequestContext,
        session_id: &str,
    ) -> Result<(), Failure> {
        self.replica.check_knows_jobs(context).await?;
        let limits = &self.replica.settings.limits;
        let body = Body::CreateSession(CreateSession {
            session_id: session_id.to_owned(),
            metadata: BTreeMap::new(),
            ttl_ms: JOBS_SESSION_TTL_MS.clamp(limits.ttl_min_ms, limits.ttl_max_ms),
            config: JOBS_CONFIG,
            subject: String::new(),
        });
        // The caller's id belongs to the submit. With an id of its own, the node can send the command again.
        let origin = Origin {
            request_id: format!("jobs:{}", uuid::Uuid::now_v7()),
            is_repeat: false,
            ..(*context.origin).clone()
        };
        let (index, _) = self
            .replica
            .propose_with_origin(context, origin, body)
            .await?;
        self.replica.wait_until_applied(context, index).await?;
        match self.is_free_for_jobs(session_id)? {
            true => Ok(()),
            false => Err(id_is_taken(session_id)),
        }
    }

    /// The parts of a command for these submits. If the id of the session is empty, their tools get none.
    pub(crate) async fn new_jobs(
        &self,
        context: &RequestContext,
        session_id: &str,
        submits: Vec<MarkedSubmit>,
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
        let common = self.common_fields(context, session_id).await?;
        let now_ms = self.now_ms(context).await?;
        let new_job = |marked| self.new_job(context, marked, common.clone(), now_ms);
        let jobs = submits
            .into_iter()
            .map(new_job)
            .collect::<Result<Vec<_>, _>>()?;
        let mut jobs = choose_digests(self, context, session_id, jobs).await?;
        self.derive_keys(context, session_id, &mut jobs).await?;
        Ok(jobs)
    }

    /// Fails if a job submits its own name, which would add no job, or would cancel it before its remaining writes. Only
    /// the commit that also ends the job can pass the name on.
    pub(crate) fn check_own_name(
        &self,
        context: &RequestContext,
        session_id: &str,
        submits: &[Submit],
        is_of_atomic_tool: bool,
    ) -> Result<(), Failure> {
        let call_id = &context.origin.call_id;
        let Some(id) = attempt_of(call_id) else {
            return Ok(());
        };
        let attempt = self.replica.state.rows().attempt(id)?;
        let Some(own) = attempt.filter(|attempt| attempt.session_id == session_id) else {
            return Ok(());
        };
        let ends_job = is_of_atomic_tool && id == call_id;
        // A cron job may repeat its own submit, because it goes on anyway.
        let is_fine = |submit: &Submit| {
            submit.name != own.name || !submit.cron.is_empty() || (submit.replace && ends_job)
        };
        if submits.iter().all(is_fine) {
            return Ok(());
        }
        Err(Failure::Invalid(format!(
            "job {} cannot submit its own name while it runs; hint: give the next job another name, or use replace_job in an atomic tool",
            own.name
        )))
    }

    /// What all jobs of a request have in common.
    pub(super) async fn common_fields(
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
            user: self.user_of(context)?,
            metadata: ids.map(|(key, id)| (key.to_owned(), id)).collect(),
            without_session: session_id.is_empty(),
            cancel_reason: cancel_reason.to_owned(),
            ..SubmitJob::default()
        })
    }

    /// Whether a tool sends the request during a replay of its call. Its next steps must not happen a second time.
    async fn is_replayed(
        &self,
        context: &RequestContext,
        session_id: &str,
    ) -> Result<bool, Failure> {
        if context.origin.call_id.is_empty() || session_id.is_empty() {
            return Ok(false);
        }
        if self.replica.state.rows().session(session_id)?.is_none() {
            // Another node may have made the fork a moment ago.
            let barrier = self
                .replica
                .group
                .barrier(Consistency::Linearizable, context.deadline);
            barrier.await?;
        }
        let session = self.replica.state.rows().session(session_id)?;
        Ok(session.is_some_and(|session| session.metadata.contains_key(REPLAY_MARK)))
    }

    /// The cluster's time, as far as this node knows it.
    pub(super) async fn now_ms(&self, context: &RequestContext) -> Result<u64, Failure> {
        let barrier = self
            .replica
            .group
            .barrier(Consistency::Stale, context.deadline);
        Ok(barrier.await?.time_ms)
    }

    /// Check a submit, and add it to the common fields. The job has the digest of its text, and beside it that of its
    /// values.
    fn new_job(
        &self,
        context: &RequestContext,
        MarkedSubmit { mut submit, serial }: MarkedSubmit,
        mut job: SubmitJob,
        now_ms: u64,
    ) -> Result<(SubmitJob, OtherDigests), Failure> {
        let limits = &self.replica.settings.limits;
        check_job_name(&submit.name)?;
        check_times(&submit, limits.ttl_max_ms)?;
        submit.cron = cron::standard_form(take(&mut submit.cron));
        // These ids differ between equal submits, so they are no arguments.
        let ids = [CORRELATION_ID, TRACEPARENT, TRACESTATE].into_iter();
        job.metadata
            .extend(ids.filter_map(|key| submit.metadata.remove_entry(key)));
        // Earlier versions would make other rows of this.
        if serial == Serial::Guessed && self.replica.machine_version() >= ISOLATION_SINCE {
            job.metadata.insert(SERIAL_GUESS.to_owned(), String::new());
        }
        let mut request = ExecuteToolRequest {
            parameters: take(&mut submit.parameters),
            binary_parameters: take(&mut submit.binary_parameters),
            metadata: take(&mut submit.metadata),
            ..ExecuteToolRequest::default()
        };
        // These only repeat options, and depend on how a client has spelt them. So they are not part of the digest.
        let reads_json = context
            .reads_json
            .then(|| (READS_JSON.into(), String::new()));
        let optional = ExecuteToolRequest {
            metadata: reads_json.into_iter().collect(),
            parameters_if_declared: take(&mut submit.parameters_if_declared),
            ..ExecuteToolRequest::default()
        };
        let bytes = request.encoded_len() + optional.encoded_len();
        check_arguments_size(&submit.name, bytes, limits.value_bytes_max)?;
        let (name, replace) = (take(&mut submit.name), take(&mut submit.replace));
        let mut arguments = request.encode_to_vec();
        // Earlier clients send no dtypes of nested arrays, and their submits must stay equal to those of later ones.
        request
            .metadata
            .retain(|key, _| !key.starts_with("dtypes:"));
        let without_dtypes = request.encode_to_vec();
        canonical::rewrite(request.parameters.values_mut());
        let spellings = [&arguments, &without_dtypes, &request.encode_to_vec()];
        let [digest, without_dtypes, by_value] = spellings.map(|arguments| {
            let digest = digest(arguments, &submit);
            match submit.cron.is_empty() {
                true => digest,
                false => digest_for(&digest, &job.user, &context.origin.principal.name),
            }
        });
        // Two encoded messages in a row are read as one.
        arguments.extend(optional.encode_to_vec());
        let job = SubmitJob {
            name,
            replace: if replace {
                Replace::Always
            } else {
                Replace::Never
            },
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
                text => cron::first_ms(text, now_ms)?,
            },
            tool: submit.tool,
            pool: submit.pool,
            when_ended: submit.when_ended,
            cron: submit.cron,
            ..job
        };
        Ok((
            job,
            OtherDigests {
                without_dtypes,
                by_value,
            },
        ))
    }
}

impl Replica {
    /// Fails while a member knows no jobs. If it is the leader, it could not even read their commands.
    pub(crate) async fn check_knows_jobs(&self, context: &RequestContext) -> Result<(), Failure> {
        if self.machine_version() >= JOBS_SINCE {
            return Ok(());
        }
        // The version rises only with an entry of the log. All releases know this command, and refuse it.
        let command = Command {
            origin: Origin::default(),
            body: Body::TouchSession(TouchSession {
                session_id: String::new(),
            }),
        };
        let proposed = self.group.propose(command, context.deadline).await?;
        self.wait_until_applied(context, proposed.index).await?;
        match self.machine_version() {
            JOBS_SINCE.. => Ok(()),
            version => Err(ProposeError::Unsupported(format!(
                "jobs need version {JOBS_SINCE} of the state machine, and the cluster has {version}; hint: finish the upgrade of all nodes, then retry"
            ))
            .into()),
        }
    }
}

/// A new job has the digest of its text, as all releases compute it. These are the alternatives.
struct OtherDigests {
    without_dtypes: Vec<u8>,
    by_value: Vec<u8>,
}

/// Give jobs the digests of their values, unless an earlier release has stored the same job with that of its text.
async fn choose_digests(
    owner: &Jobs,
    context: &RequestContext,
    session_id: &str,
    mut jobs: Vec<(SubmitJob, OtherDigests)>,
) -> Result<Vec<SubmitJob>, Failure> {
    let (replica, sealer) = (&*owner.replica, owner.replica.sealer());
    let differs = |(job, other): &(SubmitJob, OtherDigests)| job.digest != other.by_value;
    if jobs.iter().any(differs) && stores_value_digests(replica, context).await {
        let keeper = match session_id {
            "" => owner.enter_jobs(context, "").await?,
            id => id.to_owned(),
        };
        for (job, other) in &mut jobs {
            let texts = [take(&mut job.digest), take(&mut other.without_dtypes)];
            job.digest = take(&mut other.by_value);
            let Some(stored) = replica.state.rows().job(&keeper, &job.name)? else {
                continue;
            };
            for text in texts {
                let logged = sealer.logged_digest(context, &keeper, text.clone()).await?;
                if submit_digest(&stored.digest) == logged {
                    job.digest = text;
                }
            }
        }
    }
    Ok(jobs.into_iter().map(|(job, _)| job).collect())
}

/// Fails if the arguments of a job have too many bytes for the log.
pub(crate) fn check_arguments_size(
    name: &str,
    bytes: usize,
    bytes_max: u64,
) -> Result<(), Rejection> {
    // The log has a little room for names and encryption.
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

/// What makes two submits equal. The log keeps it, so it must stay the same in all releases.
fn digest(arguments: &[u8], options: &Submit) -> Vec<u8> {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&options.encode_length_delimited_to_vec());
    hasher.update(arguments);
    hasher.finalize().as_bytes().to_vec()
}

/// Cron jobs are equal only if they act for the same caller. Otherwise, the submit of a service with a new user would leave
/// the job of its old user, which ends with that user.
pub(super) fn digest_for(digest: &[u8], user: &str, principal: &str) -> Vec<u8> {
    let mut hasher = blake3::Hasher::new();
    hasher.update(digest);
    // No name of a user has a slash.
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
        assert_eq!(digest_for(b"digest", "ann", "ann/web"), expected.as_bytes());
    }

    #[test]
    fn a_repeated_call_is_an_equal_submit() {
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
            submit_of(request, "name")
        };
        let first = submit("100");
        assert_eq!(first, submit("50"));
        assert_eq!((&*first.pool, first.timeout_ms), ("gpu", None));
        assert_eq!(Vec::from_iter(first.metadata.keys()), ["types:x"]);
    }
}
