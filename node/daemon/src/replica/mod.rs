//! This node's copy of the cluster's data. The services write and read through [`Replica`].
//!
//! - **Write**: check the command, encrypt its values if the session is sealed, and propose it to the Raft group. The
//!   answer comes when the leader has applied the command.
//! - **Read**: wait for a barrier, so that this node has every write that the read must see. Then read the local rows.
//!
//! [`Jobs`], [`Subjects`], [`Archive`], [`IntegrityChecker`] and [`Monitor`] build on these two paths.
//!
//! | Module | |
//! |---|---|
//! | `request` | the context of a request: caller, deadline, consistency |
//! | `options` | reads the headers from which the context is made |
//! | `principal` | who sent a request, for the event log |
//! | `prepare` | checks commands before they are proposed |
//! | `oversized` | keeps commands that are too large out of the log |
//! | `repeats` | whose the stored answer to a repeated request is |
//! | `commits` | proposes several changes in one step |
//! | `jobs` | submits, cancels and reads jobs |
//! | `sealing` | encrypts and decrypts the values of sealed sessions |
//! | `subjects` | manages the keys of sealed sessions |
//! | `key_sync` | copies missing keys from other nodes |
//! | `completeness` | which keys and segments this node lacks |
//! | `expired` | explains why a session does not exist |
//! | `status` | the gRPC status of a failed request |
//! | `touches` | extends the life of sessions that are read |
//! | `history` | reads earlier versions of variables |
//! | `last_rules` | the access rules of variables that no longer exist |
//! | `archive` | moves old events to segment files |
//! | `backup` | the last backups of events and keys |
//! | `uploads` | continuous backup to `archive.url` |
//! | `integrity` | compares this copy with those of other nodes |
//! | `capacity` | how close the cluster is to its limits, and what uses the disk |
//! | `monitor`, `disk_space` | the state of this node, for metrics and readiness |

mod commits;
pub(crate) mod completeness;
pub(crate) mod disk_space;
mod expired;
pub mod integrity;
pub(crate) mod job_effects;
mod key_sync;
pub(crate) mod last_rules;
mod monitor;
pub(crate) mod options;
mod oversized;
mod prepare;
mod principal;
pub(crate) mod repeats;
mod request;
pub(crate) mod sealing;
mod status;
mod subjects;
mod touches;
pub(crate) mod versions;

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::join;
use snakepit_config::Settings;
use snakepit_evidence::checkpoint::SigningKey;
use snakepit_keys::KeyStore;
use snakepit_machine::{
    Answer, Body, Command, Origin, Principal, Rejection, RejectionKind, Rows, RowsExt, SessionRow,
    incomplete,
};
use snakepit_raft::{Barrier, Consistency, Group, ReadError};
use snakepit_storage::StateStore;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::completeness::CompletenessTracker;
pub use self::disk_space::{DiskSpace, too_full};
pub(crate) use self::integrity::IntegrityChecker;
pub use self::integrity::{Integrity, Standing};
use self::job_effects::JobEffect;
pub(crate) use self::monitor::Monitor;
pub use self::options::VerifiedUser;
pub(crate) use self::options::{JOBS_PREFIX, RequestOptions};
use self::oversized::Screened;
pub(crate) use self::repeats::stores_value_digests;
pub use self::request::RequestContext;
pub(crate) use self::request::RequestPermit;
use self::sealing::Sealer;
pub(crate) use self::sealing::is_sealed;
pub(crate) use self::subjects::Subjects;
use crate::failure::{Failure, request_id_reused};
use crate::locks::Locked as _;
use crate::messages::convert::ViewContext;
use crate::peers::Peers;
use crate::shares::Shares;
use crate::telemetry::trace;

/// Maximum time that an operator's request waits for the leader.
const OPERATOR_BARRIER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a request waits for the first data of this node. The cluster may just have been created.
const JOIN_TIMEOUT: Duration = Duration::from_millis(500);

/// This node's copy of the replicated data.
pub struct Replica {
    /// The settings of the node.
    pub settings: Settings,
    /// The Raft group.
    pub group: Group,
    /// Rows and events.
    pub state: Arc<StateStore>,
    /// Signs checkpoints of the log. `None` if the node has no key.
    pub signing_key: Option<SigningKey>,
    /// Keys of sealed sessions.
    pub keys: Arc<KeyStore>,
    /// Whether this copy is correct.
    pub integrity: Integrity,
    peers: Peers,
    /// The user who runs the node, if it serves only that user.
    pub(crate) user: Option<String>,
    /// Limits the number of requests that are served at the same time.
    request_permits: Arc<Shares>,
    /// Limits the number of watches, and of requests that wait for jobs.
    pub(crate) watch_permits: Arc<Shares>,
    /// Limits the number of commands with expensive checks that are checked at the same time.
    check_permits: Arc<Semaphore>,
    /// Ids of the sessions whose touch is in progress.
    touches: Arc<Mutex<BTreeSet<String>>>,
    /// The keys and segments that this node lacks.
    pub(crate) completeness: CompletenessTracker,
    /// Start of the latest read that the leader confirmed.
    confirmed_read: Mutex<Option<Instant>>,
    /// The highest log index of a write to a sealed session through this node.
    last_sealed_write: AtomicU64,
    /// When this node last found that the cluster cannot record code identity yet.
    code_unsupported_at: Mutex<Option<Instant>>,
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica")
            .field("id", &self.id())
            .finish_non_exhaustive()
    }
}

impl Replica {
    /// Combines the parts of a replica.
    pub fn new(
        settings: Settings,
        group: Group,
        state: Arc<StateStore>,
        keys: Arc<KeyStore>,
        signing_key: Option<SigningKey>,
        peers: Peers,
    ) -> Arc<Self> {
        let request_permits = Shares::new(settings.limits.concurrent_requests_max);
        let watch_permits = Shares::new(settings.limits.watches_max);
        let user = settings
            .node
            .same_user_only
            .then(snakepit_client::local_user::name);
        let processors = std::thread::available_parallelism().map_or(1, Into::into);
        Arc::new(Self {
            completeness: CompletenessTracker::new(settings.node.id, group.clone(), state.clone()),
            settings,
            group,
            state,
            signing_key,
            keys,
            integrity: Integrity::default(),
            peers,
            user,
            request_permits,
            watch_permits,
            check_permits: Arc::new(Semaphore::new(processors)),
            touches: Arc::default(),
            confirmed_read: Mutex::default(),
            last_sealed_write: AtomicU64::new(0),
            code_unsupported_at: Mutex::new(None),
        })
    }

    /// This node's id.
    pub fn id(&self) -> u64 {
        self.settings.node.id
    }

    /// Encryption for sealed sessions.
    pub(crate) fn sealer(&self) -> Sealer<'_> {
        Sealer { replica: self }
    }

    /// Propose a change. Returns the answer, and the log index at which it is valid.
    pub(crate) async fn propose(
        &self,
        context: &RequestContext,
        body: Body,
    ) -> Result<(u64, Answer), Failure> {
        self.propose_with_origin(context, (*context.origin).clone(), body)
            .await
    }

    /// Like [`Self::propose`], for a command whose answer only says whether its object existed.
    pub(crate) async fn propose_done(
        &self,
        context: &RequestContext,
        body: Body,
    ) -> Result<(u64, bool), Failure> {
        match self.propose(context, body).await? {
            (index, Answer::Done { existed }) => Ok((index, existed)),
            _ => Err(request_id_reused()),
        }
    }

    /// Proposes a command in the name of a principal.
    pub(crate) async fn propose_for(
        &self,
        principal: &Principal,
        request_id: &str,
        body: Body,
    ) -> Result<Answer, Failure> {
        let mut context = self.internal_context(principal)?;
        Arc::make_mut(&mut context.origin).request_id = request_id.to_owned();
        Ok(self.propose(&context, body).await?.1)
    }

    /// Like [`Self::propose`], with a different origin than that of the request.
    pub(crate) async fn propose_with_origin(
        &self,
        context: &RequestContext,
        origin: Origin,
        body: Body,
    ) -> Result<(u64, Answer), Failure> {
        self.check_takes_writes()?;
        let session_id = body.session_id().to_owned();
        context.check_session(&session_id)?;
        record_session(&session_id);
        if matches!(
            body,
            Body::CommitJobs(_) | Body::StopJobs(_) | Body::PauseJobs(_)
        ) && self.machine_version() < snakepit_machine::JOBS_SINCE
        {
            Box::pin(self.check_knows_jobs(context)).await?;
        }
        let has_callers_id = !origin.request_id.is_empty() && repeats::has_callers_id(&body);
        let mut command = Command { origin, body };
        if self.machine_version() < snakepit_machine::CODE_SINCE
            && !Box::pin(self.raise_version_for_code(context, &command)).await
        {
            command.remove_code();
        }
        let mut copy = None;
        if oversized::seems_to_fit(self, &command.body) {
            copy = prepare::copy_for_retry(&command, has_callers_id);
        } else {
            // A copy would double its memory. With the latest rules of its variables, it hardly ever needs one.
            Box::pin(oversized::catch_up(self, context)).await?;
        }
        // The copy has the origin of nearly all commands.
        let origin = (has_callers_id && copy.is_none()).then(|| command.origin.clone());
        let mut is_personal = false;
        let proposed = loop {
            let prepared = self.prepare_command(context, command).await?;
            let effects = JobEffect::all_of(&prepared.body);
            let screened = match oversized::seems_to_fit(self, &prepared.body) {
                true => Screened::Propose(prepared),
                false => Box::pin(oversized::screen(self, context, prepared)).await?,
            };
            // The group queues the command when it is polled for the first time.
            let queued = async { context.queued.as_ref().map(CancellationToken::cancel) };
            let proposed = match screened {
                Screened::Propose(command) => {
                    join(self.group.propose(command, context.deadline), queued)
                        .await
                        .0?
                }
                Screened::Decided(decided) => decided,
            };
            if let (true, Ok(answer)) = (proposed.is_stored && has_callers_id, &proposed.outcome)
                && let Some(origin) = copy.as_ref().map(|copy| &copy.origin).or(origin.as_ref())
            {
                let stored = (proposed.index, answer);
                if !Box::pin(self.is_own_answer(context, &session_id, origin, stored)).await? {
                    let copy = copy.as_mut().filter(|_| !is_personal);
                    let copy = copy.ok_or_else(repeats::id_of_another)?;
                    copy.origin.request_id = copy.origin.personal_request_id();
                    (command, is_personal) = (copy.clone(), true);
                    continue;
                }
                if !effects.is_empty() {
                    Box::pin(self.check_job_effects(&session_id, (origin, answer), effects))
                        .await?;
                }
            }
            match (&proposed.outcome, &copy) {
                // This node checked the command by old rules of a variable. Apply the change of the rules, then try again.
                (Err(rejection), Some(copy)) if rejection.kind == RejectionKind::Outdated => {
                    self.wait_until_applied(context, proposed.index).await?;
                    command = copy.clone();
                }
                _ => break proposed,
            }
        };
        if is_sealed(&session_id) {
            self.last_sealed_write
                .fetch_max(proposed.index, Ordering::Relaxed);
        }
        let config = || self.state.session_config(&session_id).ok().flatten();
        let mut session_config = config();
        if session_config.is_none() && !session_id.is_empty() && proposed.outcome.is_ok() {
            // The command may have just created the session.
            let _ = self.wait_until_applied(context, proposed.index).await;
            session_config = config();
        }
        if session_config.is_some_and(|config| config.enable_telemetry)
            && let Ok(Some(session)) = self.state.cached_rows().session(&session_id)
        {
            log_request(context, &session, proposed.outcome.as_ref().err());
        }
        Ok((proposed.index, proposed.outcome?))
    }

    /// The version of the state machine rises only with a write, so make one before a command that names a worker. Returns
    /// whether the cluster records code identity now. While older nodes remain, this tries only once a second.
    async fn raise_version_for_code(&self, context: &RequestContext, command: &Command) -> bool {
        let names_worker = !command.origin.worker.is_empty()
            || matches!(command.body, Body::EndCall(_) | Body::RecordCalls(_));
        let tried_at = *self.code_unsupported_at.locked();
        if !names_worker || tried_at.is_some_and(|at| at.elapsed() < Duration::from_secs(1)) {
            return false;
        }
        // All releases know this command, and refuse it.
        let touch = Command {
            origin: Origin::default(),
            body: Body::TouchSession(snakepit_machine::TouchSession {
                session_id: String::new(),
            }),
        };
        let Ok(proposed) = self.group.propose(touch, context.deadline).await else {
            return false;
        };
        let _ = self.wait_until_applied(context, proposed.index).await;
        let is_supported = self.machine_version() >= snakepit_machine::CODE_SINCE;
        if !is_supported {
            *self.code_unsupported_at.locked() = Some(Instant::now());
        }
        is_supported
    }

    /// Refuse requests while this node has no data of a cluster. Otherwise, it would answer that nothing exists.
    pub(crate) async fn check_has_joined(&self, context: &RequestContext) -> Result<(), Failure> {
        let mut applied = self.group.applied_index();
        if applied.get() > 0 {
            return Ok(());
        }
        let deadline = context
            .deadline
            .min(tokio::time::Instant::now() + JOIN_TIMEOUT);
        match tokio::time::timeout_at(deadline, applied.reach(1)).await {
            Ok(Ok(())) => Ok(()),
            _ => Err(Failure::Unavailable(
                "this node has not joined a cluster; hint: use another node, or see at /readyz why it has not joined"
                    .into(),
            )),
        }
    }

    /// Wait until the rows of this node are fresh enough for the request.
    pub(crate) async fn barrier(&self, context: &RequestContext) -> Result<Barrier, Failure> {
        let started = Instant::now();
        let barrier = self
            .group
            .barrier(context.consistency, context.deadline)
            .await?;
        if context.consistency == Consistency::Linearizable {
            self.record_confirmed_read(started);
        }
        Ok(barrier)
    }

    /// For operators: wait until this node has all acknowledged writes. If no leader confirms this in time, the request
    /// continues with the current state of this node.
    pub(crate) async fn wait_for_latest(&self, context: &RequestContext) {
        let _ = tokio::time::timeout(OPERATOR_BARRIER_TIMEOUT, self.barrier(context)).await;
    }

    /// Let a request read this node's rows without a barrier, if the session allows cached reads and the latest confirmed
    /// read of this node is recent enough. Returns whether this is so.
    pub(crate) fn use_cache(
        &self,
        context: &mut RequestContext,
        session_id: &str,
        bypass: bool,
    ) -> bool {
        if bypass || context.has_consistency {
            return false;
        }
        let Ok(Some(config)) = self.state.session_config(session_id) else {
            return false;
        };
        let age_max = Duration::from_millis(config.cache_ttl_ms);
        let is_recent = self.confirmed_read_age().is_some_and(|age| age <= age_max);
        if config.enable_caching && is_recent {
            context.consistency = Consistency::Stale;
            return true;
        }
        false
    }

    /// Wait until this node has applied a log index.
    pub(crate) async fn wait_until_applied(
        &self,
        context: &RequestContext,
        index: u64,
    ) -> Result<(), Failure> {
        let mut applied = self.group.applied_index();
        let wait = applied.reach(index);
        match tokio::time::timeout_at(context.deadline, wait).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Failure::Read(ReadError::Stopping)),
            Err(_) => Err(Failure::Read(ReadError::Deadline)),
        }
    }

    /// Read from the store on a thread that may block.
    pub(crate) async fn read_blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce(&StateStore) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let state = self.state.clone();
        let result = tokio::task::spawn_blocking(move || read(&state)).await;
        Ok(result.map_err(io::Error::other)??)
    }

    /// Read single rows of a session after a barrier. Returns the log index of the barrier and the result of `read`. If
    /// a row is not in memory, `read` runs again on a thread that may block. Fails if the session does not exist.
    pub(crate) async fn read_rows<T: Send + 'static>(
        &self,
        context: &RequestContext,
        session_id: &str,
        read: impl Fn(&dyn Rows, &SessionRow, &ViewContext) -> Result<T, Failure> + Send + 'static,
    ) -> Result<(u64, T), Failure> {
        let (index, view) = self.start_read(context, session_id).await?;
        let now_ms = view.now_ms;
        let cached = {
            let rows = self.state.cached_rows();
            let result = read_live_session(&rows, session_id, &view, |session| {
                read(&rows, session, &view)
            });
            (!rows.missed()).then_some(result)
        };
        let (session, result) = match cached {
            Some(result) => result?,
            None => {
                let id = session_id.to_owned();
                let read = self.read_blocking(move |state| {
                    let rows = state.rows();
                    let read = |session: &SessionRow| read(&rows, session, &view);
                    Ok(read_live_session(&rows, &id, &view, read))
                });
                read.await??
            }
        };
        self.record_use(context, &session, now_ms);
        Ok((index, result))
    }

    /// Like [`Self::read_rows`], for reads that need the store itself, such as lists and events. `read` runs once, on a
    /// thread that may block.
    pub(crate) async fn read_session<T: Send + 'static>(
        &self,
        context: &RequestContext,
        session_id: &str,
        read: impl FnOnce(&StateStore, &SessionRow, &ViewContext) -> Result<T, Failure> + Send + 'static,
    ) -> Result<(u64, T), Failure> {
        let (index, view) = self.start_read(context, session_id).await?;
        let now_ms = view.now_ms;
        let id = session_id.to_owned();
        let result = self.read_blocking(move |state| {
            let read = |session: &SessionRow| read(state, session, &view);
            Ok(read_live_session(&state.rows(), &id, &view, read))
        });
        let (session, result) = result.await??;
        self.record_use(context, &session, now_ms);
        Ok((index, result))
    }

    /// Check that a request may read a session, and wait until this node's rows are fresh enough. Returns the log index
    /// of the rows.
    async fn start_read(
        &self,
        context: &RequestContext,
        session_id: &str,
    ) -> Result<(u64, ViewContext), Failure> {
        context.check_session(session_id)?;
        record_session(session_id);
        let barrier = self.barrier(context).await?;
        self.sealer().session_key(context, session_id).await?;
        Ok((barrier.index, context.view(barrier.time_ms)))
    }

    pub(crate) fn record_use(&self, context: &RequestContext, session: &SessionRow, now_ms: u64) {
        log_request(context, session, None);
        if context.is_use {
            self.touch_in_background(session, now_ms);
        }
    }
}

/// Add the session id to the span of the request.
fn record_session(session_id: &str) {
    trace::set(trace::keys::SESSION_ID, || session_id.to_owned());
}

/// Write a log line for a request, if the session has telemetry enabled.
fn log_request(context: &RequestContext, session: &SessionRow, rejection: Option<&Rejection>) {
    if session.config.enable_telemetry {
        tracing::info!(
            target: "snakepit::session",
            session_id = session.id,
            revision = session.revision,
            call = context.name,
            principal = context.origin.principal.name,
            request_id = context.origin.request_id,
            call_id = context.origin.call_id,
            correlation_id = context.correlation_id.get(),
            refused = rejection.map(tracing::field::display),
            "request"
        );
    }
}

/// Read from a session. Fails if it does not exist, or if its import is not complete.
fn read_live_session<T>(
    rows: &dyn Rows,
    session_id: &str,
    view: &ViewContext,
    read: impl FnOnce(&SessionRow) -> Result<T, Failure>,
) -> Result<(Arc<SessionRow>, T), Failure> {
    match rows.session(session_id)? {
        Some(session) if rows.is_alive(&*session, view.now_ms)? => {
            if incomplete::import_id(&session).is_some() {
                return Err(incomplete::refusal(session_id).into());
            }
            let result = read(&session)?;
            Ok((session, result))
        }
        _ => Err(Rejection::no_session(session_id).into()),
    }
}
