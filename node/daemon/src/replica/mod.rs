//! This node's copy of the replicated state. All reads and writes go through [`Replica`].
//!
//! A write is validated, encrypted if its session is sealed, and proposed to the Raft group; it returns once the leader
//! has applied it. A read waits for a barrier, and then uses the local rows.
//!
//! | Module | Purpose |
//! |---|---|
//! | `context` | Admits requests, and builds their context |
//! | `prepare`, `screening` | Validate commands before they are proposed |
//! | `commits` | Proposes multi-variable commits, and explains their rejections |
//! | `request_ids`, `job_effects` | Check that a stored answer really belongs to a retried request |
//! | `reads` | Barriers, and reads of rows |
//! | `events`, `versions`, `last_rules` | Read and tail the event log |
//! | `errors` | Adds the leader's address and expiry details to errors |
//! | `sealing`, `subjects`, `key_sync`, `key_ledger` | Encrypt sealed sessions, and manage their keys |
//! | `completeness`, `segments` | Track missing keys and segments, and copy segments |
//! | `integrity` | Detects and repairs a corrupt log |
//! | `health` | Defines when the node is ready, and releases waiting clients when it isn't |
//! | `monitor`, `disk_space` | Watch the leader and the disk, for metrics and readiness |

mod commits;
pub(crate) mod completeness;
mod context;
pub(crate) mod disk_space;
mod errors;
pub(crate) mod events;
mod health;
pub(crate) mod integrity;
pub(crate) mod job_effects;
mod key_ledger;
mod key_sync;
pub(crate) mod last_rules;
pub(crate) mod monitor;
mod prepare;
mod reads;
pub(crate) mod request_ids;
mod screening;
pub(crate) mod sealing;
pub(crate) mod segments;
mod subjects;
pub(crate) mod versions;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures_util::future::join;
use snakepit_config::Settings;
use snakepit_evidence::checkpoint::SigningKey;
use snakepit_keys::KeyStore;
use snakepit_machine::{
    Answer, Body, Command, Limits, Origin, Principal, Rejection, RejectionKind, RowsExt,
    SessionRow, VERSIONS,
};
use snakepit_pool::ToolCall;
use snakepit_raft::Group;
use snakepit_storage::StateStore;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::completeness::CompletenessTracker;
pub use self::disk_space::{DiskSpace, disk_full_error};
pub use self::integrity::{Integrity, IntegrityStatus};
use self::job_effects::JobEffect;
use self::screening::ScreeningResult;
pub(crate) use self::sealing::is_sealed;
pub(crate) use self::subjects::Subjects;
use crate::failure::{Failure, request_id_reused};
use crate::peers::Peers;
use crate::quota::Quota;
use crate::request::RequestContext;
use crate::telemetry::trace;

/// This node's copy of the replicated state.
pub struct Replica {
    /// The node's settings.
    pub settings: Settings,
    /// The Raft group.
    pub group: Group,
    /// The store for rows and events.
    pub state: Arc<StateStore>,
    /// The key that signs checkpoints of the event log, if configured.
    pub signing_key: Option<SigningKey>,
    /// The encryption keys for sealed sessions.
    pub keys: Arc<KeyStore>,
    /// Whether this copy is known to be damaged.
    pub integrity: Integrity,
    peers: Peers,
    /// The Unix user who runs the node, if it only serves that user.
    pub(crate) user: Option<String>,
    /// Limits concurrent requests.
    request_permits: Arc<Quota>,
    /// Limits watches, and requests that are waiting for jobs.
    pub(crate) watch_permits: Arc<Quota>,
    /// Limits how many expensive command validations run concurrently.
    validation_permits: Arc<Semaphore>,
    /// The ids of sessions with a touch (TTL refresh) in flight.
    touches: Arc<Mutex<BTreeSet<String>>>,
    /// Tracks the keys and segments that this node is missing.
    pub(crate) completeness: CompletenessTracker,
    /// The start time of the latest read that the leader confirmed.
    confirmed_read: Mutex<Option<Instant>>,
    health: health::Health,
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica")
            .field("id", &self.id())
            .finish_non_exhaustive()
    }
}

impl Replica {
    /// Creates a replica from its parts.
    pub fn new(
        settings: Settings,
        group: Group,
        state: Arc<StateStore>,
        keys: Arc<KeyStore>,
        signing_key: Option<SigningKey>,
        peers: Peers,
    ) -> Arc<Self> {
        let request_permits = Quota::new(settings.limits.concurrent_requests_max);
        let watch_permits = Quota::new(settings.limits.watches_max);
        let user = settings
            .verifies_local_user()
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
            validation_permits: Arc::new(Semaphore::new(processors)),
            touches: Arc::default(),
            confirmed_read: Mutex::default(),
            health: health::Health::default(),
        })
    }

    /// This node's id.
    pub fn id(&self) -> u64 {
        self.settings.node.id
    }

    /// The cluster's limits, as far as this node can tell without asking the leader.
    pub(crate) fn limits(&self) -> Limits {
        let local_limits = || self.settings.limits.machine_limits();
        self.group.leader_limits().unwrap_or_else(local_limits)
    }

    /// Proposes a command. Returns the log index at which the result is valid, and the state machine's [`Answer`].
    pub(crate) async fn propose(
        &self,
        context: &RequestContext,
        body: Body,
    ) -> Result<(u64, Answer), Failure> {
        self.propose_with_origin(context, (*context.origin).clone(), body)
            .await
    }

    /// Like [`Self::propose`], for commands that answer with `Answer::Done`. Returns the log index, and whether the
    /// command's target already existed.
    pub(crate) async fn propose_and_check_existed(
        &self,
        context: &RequestContext,
        body: Body,
    ) -> Result<(u64, bool), Failure> {
        match self.propose(context, body).await? {
            (index, Answer::Done { existed }) => Ok((index, existed)),
            _ => Err(request_id_reused()),
        }
    }

    /// Proposes one of several commands in a request. Omits the request id, which can only identify one command.
    pub(crate) async fn propose_without_id(
        &self,
        context: &RequestContext,
        body: Body,
    ) -> Result<(u64, Answer), Failure> {
        let mut origin = (*context.origin).clone();
        origin.request_id.clear();
        self.propose_with_origin(context, origin, body).await
    }

    /// Proposes a command on behalf of a principal.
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

    /// Proposes a command that a tool call waits for.
    pub(crate) async fn propose_for_call(
        &self,
        call: &ToolCall,
        request_id: &str,
        body: Body,
    ) -> Result<Answer, Failure> {
        let mut context = self.call_context(call)?;
        Arc::make_mut(&mut context.origin).request_id = request_id.to_owned();
        Ok(self.propose(&context, body).await?.1)
    }

    /// The state machine version that decides new commands, as far as this node knows.
    pub(crate) fn machine_version(&self) -> u32 {
        self.state.head().machine_version.max(*VERSIONS.start())
    }

    /// Like [`Self::propose`], but overrides the request's origin.
    pub(crate) async fn propose_with_origin(
        &self,
        context: &RequestContext,
        origin: Origin,
        body: Body,
    ) -> Result<(u64, Answer), Failure> {
        self.check_writable()?;
        let session_id = body.session_id().to_owned();
        context.check_session(&session_id)?;
        trace_session_id(&session_id);
        if !context.idempotency_key.is_empty() && context.origin.request_id.is_empty() {
            return Err(Failure::Invalid(
                "x-snakepit-idempotency-key only deduplicates tool calls; hint: send the key of a write as x-snakepit-request-id".into(),
            ));
        }
        let has_client_request_id =
            !origin.request_id.is_empty() && request_ids::has_client_request_id(&body);
        let mut command = Command { origin, body };
        let mut retry_copy = None;
        if command.body.fits(&self.limits()) {
            retry_copy = prepare::copy_for_retry(&command, has_client_request_id);
        } else {
            // Copying an oversized command would double its memory use. Catch up with the leader instead, which makes a
            // retry unlikely.
            Box::pin(screening::catch_up(self, context)).await?;
        }
        // The origin is needed below to check a stored answer. Only clone it if `retry_copy` doesn't already have it.
        let origin =
            (has_client_request_id && retry_copy.is_none()).then(|| command.origin.clone());
        let mut uses_scoped_id = false;
        let proposed = loop {
            let prepared_command = self.prepare_command(context, command).await?;
            let effects = JobEffect::all_from_command(&prepared_command.body);
            let needs_screening = !prepared_command.body.fits(&self.limits())
                || (has_client_request_id
                    && screening::seems_answered(self, &prepared_command).await?);
            let screening = match needs_screening {
                true => Box::pin(screening::screen(self, context, prepared_command)).await?,
                false => ScreeningResult::Propose(prepared_command),
            };
            // Signal that the command is in the proposal queue. It gets there when the proposal is first polled, and
            // `join` polls this future right afterwards.
            let signal_queued = async { context.queued.as_ref().map(CancellationToken::cancel) };
            let proposed = match screening {
                ScreeningResult::Propose(command) => {
                    let proposed = pin!(self.propose_unless_released(context, command));
                    join(proposed, signal_queued).await.0?
                }
                ScreeningResult::Decided(local_outcome) => local_outcome,
            };
            // A stored answer means that the request id was used before. If another principal used it, propose again
            // under an id that is scoped to the caller. Otherwise, check that the earlier request had the same effects
            // on jobs.
            if let (true, Ok(answer)) = (
                proposed.is_stored && has_client_request_id,
                &proposed.outcome,
            ) && let Some(origin) = retry_copy
                .as_ref()
                .map(|retry_copy| &retry_copy.origin)
                .or(origin.as_ref())
            {
                let stored_answer = (proposed.index, answer);
                if !Box::pin(self.is_answer_for_caller(context, &session_id, origin, stored_answer))
                    .await?
                {
                    let retry_copy = retry_copy.as_mut().filter(|_| !uses_scoped_id);
                    let retry_copy = retry_copy.ok_or_else(request_ids::request_id_taken_error)?;
                    retry_copy.origin.request_id = retry_copy.origin.personal_request_id();
                    (command, uses_scoped_id) = (retry_copy.clone(), true);
                    continue;
                }
                if !effects.is_empty() {
                    Box::pin(self.check_job_effects(&session_id, (origin, answer), effects))
                        .await?;
                }
            }
            match (&proposed.outcome, &retry_copy) {
                // The command was validated against a variable's old rules. Wait for the new ones, and retry.
                (Err(rejection), Some(retry_copy)) if rejection.kind == RejectionKind::Outdated => {
                    self.wait_until_applied(context, proposed.index).await?;
                    command = retry_copy.clone();
                }
                _ => break proposed,
            }
        };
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
        if let Err(rejection) = &proposed.outcome {
            context.record_commit_denial(&session_id, rejection);
        }
        Ok((proposed.index, proposed.outcome?))
    }
}

/// Adds the session id to the request's trace span.
fn trace_session_id(session_id: &str) {
    trace::set(trace::keys::SESSION_ID, || session_id.to_owned());
}

/// Logs a request, if its session has telemetry enabled.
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
