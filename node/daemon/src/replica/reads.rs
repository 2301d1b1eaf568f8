//! The read path. A read first waits for a *barrier*, which guarantees that this node has applied every write that the
//! request must see, and then reads the local rows.
//!
//! A read also extends its session's TTL. That write (a *touch*) runs in the background, once per 10% of the TTL or
//! once a day, whichever is sooner.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_machine::{
    BackupRow, Body, Command, Origin, Rejection, Rows, RowsExt as _, SAFE_DEFAULTS_SINCE,
    SessionRow, TouchSession, incomplete,
};
use snakepit_raft::{Barrier, Consistency, ReadError};
use snakepit_storage::{StateStore, StateView};

use super::{Replica, log_request, trace_session_id};
use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::messages::convert::ViewContext;
use crate::request::RequestContext;
use crate::tasks;

/// How long an operator's request waits for the leader.
const OPERATOR_BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a request waits for this node to apply its first entry, in case the cluster was just created.
const JOIN_TIMEOUT: Duration = Duration::from_millis(500);
/// The limit on touches in flight. Beyond it, a session isn't touched until its next read.
const TOUCHES_MAX: usize = 1_024;

/// When to give up on a touch if there is no leader. No other touch starts for the session meanwhile, so a crash can
/// lose up to this much recorded activity.
const TOUCH_TIMEOUT: Duration = Duration::from_millis(500);

impl Replica {
    /// Fails until this node has joined a cluster. Otherwise, it would wrongly report that nothing exists.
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

    /// Waits until this node's rows are fresh enough for the request's consistency level.
    pub(crate) async fn barrier(&self, context: &RequestContext) -> Result<Barrier, Failure> {
        let started = Instant::now();
        let barrier = std::pin::pin!(self.group.barrier(context.consistency, context.deadline));
        let barrier = self.unless_released(context.requester, barrier).await??;
        if context.consistency == Consistency::Linearizable {
            self.record_confirmed_read(started);
        }
        Ok(barrier)
    }

    /// Waits for a linearizable barrier, regardless of the request's consistency level.
    pub(crate) fn catch_up(
        &self,
        deadline: tokio::time::Instant,
    ) -> impl Future<Output = Result<Barrier, ReadError>> {
        self.group.barrier(Consistency::Linearizable, deadline)
    }

    /// Like [`Self::catch_up`], on behalf of a request.
    pub(crate) async fn catch_up_for(&self, context: &RequestContext) -> Result<Barrier, Failure> {
        let barrier = std::pin::pin!(self.catch_up(context.deadline));
        Ok(self.unless_released(context.requester, barrier).await??)
    }

    /// A best-effort barrier for operator requests. If no leader responds in time, the request continues with this
    /// node's current state.
    pub(crate) async fn wait_for_latest(&self, context: &RequestContext) {
        let _ = tokio::time::timeout(OPERATOR_BARRIER_TIMEOUT, self.barrier(context)).await;
    }

    /// Lets a request skip its barrier, if the session allows cached reads and this node's last confirmed read is
    /// recent enough. Returns whether the barrier is skipped.
    pub(crate) fn try_skip_barrier(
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

    /// Waits until this node has applied a log index.
    pub(crate) async fn wait_until_applied(
        &self,
        context: &RequestContext,
        index: u64,
    ) -> Result<(), Failure> {
        let mut applied = self.group.applied_index();
        let wait = std::pin::pin!(tokio::time::timeout_at(
            context.deadline,
            applied.reach(index)
        ));
        let result = self.unless_released(context.requester, wait).await;
        // The index is usually that of the request's own write.
        match result.map_err(|_| self.release_error(true))? {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Failure::Read(ReadError::Stopping)),
            Err(_) => Err(Failure::Read(ReadError::Deadline)),
        }
    }

    /// Reads from the store on a blocking thread.
    pub(crate) async fn read_blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce(&StateStore) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let state = self.state.clone();
        let result = tasks::spawn_blocking(move || read(&state)).await;
        result.map_err(io::Error::other)?
    }

    /// Like [`Self::read_blocking`], with a consistent snapshot of the rows.
    pub(crate) fn read_view<T: Send + 'static>(
        &self,
        read: impl FnOnce(&StateStore, &StateView<'_>) -> Result<T, Failure> + Send + 'static,
    ) -> impl Future<Output = Result<T, Failure>> {
        self.read_blocking(|state| state.with_view(|rows| read(state, rows)))
    }

    /// Reads individual rows of a session after a barrier. Returns the barrier's log index and the result of `read`. On
    /// a cache miss, `read` runs again on a blocking thread. Fails if the session doesn't exist.
    pub(crate) async fn read_rows<T: Send + 'static>(
        &self,
        context: &RequestContext,
        session_id: &str,
        read: impl Fn(&dyn Rows, &SessionRow, &ViewContext) -> Result<T, Failure> + Send + 'static,
    ) -> Result<(u64, T), Failure> {
        let (index, view) = self.start_read(context, session_id).await?;
        let now_ms = view.now_ms;
        let cached_result = {
            let rows = self.state.cached_rows();
            let result = read_live_session(&rows, session_id, &view, |session| {
                read(&rows, session, &view)
            });
            (!rows.missed()).then_some(result)
        };
        let (session, result) = match cached_result {
            Some(result) => result?,
            None => {
                let id = session_id.to_owned();
                let read = self.read_blocking(move |state| {
                    let rows = state.rows();
                    let read = |session: &SessionRow| read(&rows, session, &view);
                    read_live_session(&rows, &id, &view, read)
                });
                read.await?
            }
        };
        self.record_session_use(context, &session, now_ms);
        Ok((index, result))
    }

    /// Like [`Self::read_rows`], for reads that need the store itself, such as lists and events. `read` runs once, on a
    /// blocking thread.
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
            read_live_session(&state.rows(), &id, &view, read)
        });
        let (session, result) = result.await?;
        self.record_session_use(context, &session, now_ms);
        Ok((index, result))
    }

    /// Checks that a request may read a session, and waits for its barrier. Returns the barrier's log index and the
    /// request's view.
    async fn start_read(
        &self,
        context: &RequestContext,
        session_id: &str,
    ) -> Result<(u64, ViewContext), Failure> {
        context.check_session(session_id)?;
        trace_session_id(session_id);
        let barrier = self.barrier(context).await?;
        self.session_key(context, session_id).await?;
        Ok((barrier.index, context.view(barrier.time_ms)))
    }

    pub(crate) fn record_session_use(
        &self,
        context: &RequestContext,
        session: &SessionRow,
        now_ms: u64,
    ) {
        log_request(context, session, None);
        if context.refreshes_ttl {
            self.touch_in_background(session, now_ms);
        }
    }

    /// Extends a session's TTL in the background, unless it was touched recently.
    fn touch_in_background(&self, session: &SessionRow, now_ms: u64) {
        // Earlier versions of the state machine ignore a daily touch, so every read would propose another one.
        let is_daily =
            session.wants_daily_touch(now_ms) && self.machine_version() >= SAFE_DEFAULTS_SINCE;
        if !(is_daily || session.wants_touch(now_ms)) {
            return;
        }
        let touches = self.touches.clone();
        {
            let mut in_progress = touches.locked();
            if in_progress.len() >= TOUCHES_MAX || !in_progress.insert(session.id.clone()) {
                return;
            }
        }
        let (group, session_id) = (self.group.clone(), session.id.clone());
        let origin = Origin {
            node: self.id(),
            ..Origin::default()
        };
        tasks::spawn(async move {
            let body = Body::TouchSession(TouchSession {
                session_id: session_id.clone(),
            });
            let deadline = tokio::time::Instant::now() + TOUCH_TIMEOUT;
            match group.propose(Command { origin, body }, deadline).await {
                // Keep the session in `touches` until this node has applied the touch, or each read would start another
                // one.
                Ok(proposed) => {
                    let mut applied = group.applied_index();
                    let applied = applied.reach(proposed.index);
                    let _ = tokio::time::timeout(TOUCH_TIMEOUT, applied).await;
                }
                Err(error) => tracing::debug!(%error, session_id, "a touch was dropped"),
            }
            touches.locked().remove(&session_id);
        });
    }

    /// Returns the last recorded backup. All fields are 0 if there is none or the rows can't be read, because a damaged
    /// node must still report its status.
    pub(crate) async fn last_backup(&self) -> BackupRow {
        let read = self.read_blocking(|state| Ok(state.rows().backup()?));
        read.await.ok().flatten().unwrap_or_default()
    }
}

/// Runs `read` on a session. Fails if the session doesn't exist, has expired, or is still being imported.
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
