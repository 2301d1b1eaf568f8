//! Continuous backup: the leader uploads new events to `archive.url`. Writes never wait for this, and a shutdown only
//! waits briefly for the final upload.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, iter, mem};

use snakepit_evidence::checkpoint::{Checkpoint, origin};
use snakepit_machine::{Body, LogBackup, Payload, Principal};
use snakepit_proto::cluster::{ArchiveStatus, LogBackupRequest};
use snakepit_raft::Role;
use snakepit_report::format::time;
use snakepit_storage::StateStore;
use snakepit_storage::backup::{
    BackupRun, Events, Leader, Loss, Original, Points, Round, Uploader,
};
use snakepit_storage::file_store::{Store, is_outage};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::locks::Locked as _;
use crate::replica::Replica;
use crate::replica::events::event_at;
use crate::retention::backup::BackupReports;
use crate::retention::bases::BaseBuilder;
use crate::tasks;

/// How often to check this node's role and update the metrics.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum delay before retrying a failed round, unless it failed during a file transfer.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum backoff after failed transfers, each of which may waste a whole segment's traffic.
const BACKOFF_MAX: Duration = Duration::from_secs(900);
/// While there are no new events, the leader still lists the archive's files once per this many upload intervals, to
/// detect missing ones.
const IDLE_CHECK_INTERVALS: u32 = 10;
/// The timeout for a quorum to confirm this node's leadership.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a shutdown waits for the final upload.
const LAST_UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits on one read from the store.
const READ_EVENTS: usize = 1_024;
const READ_BYTES: usize = 1 << 20;

/// Uploads events in rounds while this node is the leader, and reports its progress.
#[derive(Debug)]
pub(crate) struct Uploads {
    replica: Arc<Replica>,
    /// The state of the archive, as seen since this node became the leader.
    progress: Mutex<ArchiveStatus>,
    reports: Arc<BackupReports>,
    /// Cancelled at shutdown, once the node has written its last event.
    shutdown: CancellationToken,
    /// Cancelled once the shutdown stops waiting for the final upload.
    abort: CancellationToken,
}

impl Uploads {
    pub(crate) fn new(replica: Arc<Replica>, reports: Arc<BackupReports>) -> Self {
        Self {
            replica,
            progress: Mutex::default(),
            reports,
            shutdown: CancellationToken::new(),
            abort: CancellationToken::new(),
        }
    }

    /// Returns the status of the archive, or `None` if `archive.url` isn't set.
    pub(crate) async fn status(&self) -> Option<ArchiveStatus> {
        let replica = &self.replica;
        let settings = &replica.settings.archive;
        if settings.url.is_empty() {
            return None;
        }
        let mut status = ArchiveStatus::default();
        if leading_term(replica).is_some() {
            status = self.progress.locked().clone();
            // Until the archive responds, the last recorded backup is the best estimate.
            let uploaded_position = match status.position {
                Some(position) => position,
                None => replica.last_backup().await.position,
            };
            let read_oldest = replica
                .read_blocking(move |state| Ok(oldest_pending_ms(state, uploaded_position)?));
            let now_ms = self.reports.now_ms();
            let oldest_ms = read_oldest.await.unwrap_or_else(|_| {
                if status.problem.is_empty() {
                    status.problem =
                        "the leader cannot read the next event; hint: run `snakepit log verify`"
                            .into();
                }
                // The unreadable event is at least as old as the newest one.
                Some(replica.state.head().time_ms)
            });
            status.lag_ms =
                oldest_ms.map_or(0, |oldest_ms| now_ms.saturating_sub(oldest_ms).max(1));
        }
        (status.url, status.interval_s) = (settings.url.clone(), settings.interval_s);
        Some(status)
    }

    /// Uploads the remaining events, and stops the task that runs [`Self::run`].
    pub(crate) async fn finish(&self, task: JoinHandle<()>) {
        self.shutdown.cancel();
        let is_idle = |status: ArchiveStatus| status.position.is_some() && status.lag_ms == 0;
        let wait_for_final_upload = async {
            if !self.status().await.is_none_or(is_idle) {
                let _ = task.await;
            }
        };
        if timeout(LAST_UPLOAD_TIMEOUT, wait_for_final_upload)
            .await
            .is_err()
        {
            tracing::warn!("the last upload did not finish within {LAST_UPLOAD_TIMEOUT:?}");
        }
        self.abort.cancel();
    }

    /// Uploads events and updates the metrics until [`Self::finish`] is called.
    pub(crate) async fn run(self: Arc<Self>) {
        let report = async {
            while let Some(status) = self.status().await {
                let lag_s = status.lag_ms as f64 / 1_000.0;
                metrics::gauge!("snakepit_archive_lag_seconds").set(lag_s);
                metrics::gauge!("snakepit_archive_interval_seconds").set(status.interval_s as f64);
                let is_failing = !status.problem.is_empty();
                metrics::gauge!("snakepit_archive_failing").set(f64::from(u8::from(is_failing)));
                sleep(POLL_INTERVAL).await;
            }
        };
        let bytes_max = self.replica.settings.archive.local_bytes_max;
        let upload = async {
            let mut session = UploadSession::new(bytes_max);
            while !self.shutdown.is_cancelled() {
                session = UploadSession::new(bytes_max);
                *self.progress.locked() = ArchiveStatus::default();
                match leading_term(&self.replica) {
                    Some(term) => self.upload_during_term(term, &mut session).await,
                    None => self.wait_until(Instant::now() + POLL_INTERVAL).await,
                }
            }
            self.final_upload(&mut session).await;
        };
        if !self.replica.settings.archive.url.is_empty() {
            tokio::select! {
                () = report => {}
                () = upload => {}
                () = self.abort.cancelled() => {}
            }
        }
    }

    async fn wait_until(&self, time: Instant) {
        self.shutdown.run_until_cancelled(sleep_until(time)).await;
    }

    /// Runs the final upload at shutdown, unless another node is the leader. This needs no quorum, because all nodes
    /// may be stopping.
    async fn final_upload(&self, session: &mut UploadSession) {
        let leader = self.replica.group.status().leader;
        if leader.is_some_and(|leader| leader != self.replica.id()) {
            return;
        }
        if session.is_down {
            return tracing::warn!("the last events are not uploaded, because the archive is down");
        }
        session.uploader.wind_down();
        loop {
            match self.run_round(None, session).await {
                (round, Ok(())) if round.is_behind => {}
                (_, Ok(())) => return,
                (_, Err(error)) => return tracing::warn!(%error, "the last upload has failed"),
            }
        }
    }

    async fn run_round(
        &self,
        term: Option<u64>,
        session: &mut UploadSession,
    ) -> (Round, io::Result<()>) {
        let source = UploadSource {
            replica: self.replica.clone(),
            term,
            runtime: Handle::current(),
            shutdown: self.shutdown.clone(),
            abort: self.abort.clone(),
        };
        let placeholder = UploadSession::new(self.replica.settings.archive.local_bytes_max);
        let mut owned_session = mem::replace(session, placeholder);
        let work = tasks::spawn_blocking(move || {
            let mut round = Round::default();
            let result = owned_session.upload(&source, &mut round);
            owned_session.is_down = result.as_ref().is_err_and(is_outage);
            (owned_session, round, result)
        });
        match work.await {
            Ok((owned_session, round, result)) => {
                *session = owned_session;
                (round, result)
            }
            Err(error) => (Round::default(), Err(io::Error::other(error))),
        }
    }

    /// Uploads until the term ends or the node stops.
    async fn upload_during_term(&self, term: u64, session: &mut UploadSession) {
        let interval = Duration::from_secs(self.replica.settings.archive.interval_s);
        // If the last round uploaded everything: the log's position when that round started, and its start time.
        let mut last_complete_round: Option<(u64, Instant)> = None;
        let mut next_round_at = Instant::now();
        let mut backoff = Backoff::default();
        let is_leading =
            || leading_term(&self.replica) == Some(term) && !self.shutdown.is_cancelled();
        while is_leading() {
            // Don't go idle after an attempt to build a base has finished, or while events are lost and no operator has
            // accepted the loss. Only a round can detect that their files are back in the archive.
            let losses = self.replica.state.lost_events();
            if session.bases.collect_finished() || losses.iter().any(|loss| !loss.is_accepted) {
                last_complete_round = None;
            }
            let (position, now) = (self.replica.state.head().position, Instant::now());
            let is_idle = last_complete_round.is_some_and(|(round_position, began)| {
                round_position == position && now < began + interval * IDLE_CHECK_INTERVALS
            });
            if now < next_round_at || is_idle {
                let poll = now + POLL_INTERVAL;
                self.wait_until(if is_idle {
                    poll
                } else {
                    next_round_at.min(poll)
                })
                .await;
                continue;
            }
            let (round, result) = self.run_round(Some(term), session).await;
            let is_done = result.is_ok() && !round.is_behind && round.gap.is_none();
            last_complete_round = is_done.then_some((position, now));
            next_round_at = match &result {
                Ok(()) if round.is_behind => now,
                Ok(()) => now + interval,
                Err(_) => Instant::now() + backoff.after_failure(&round, interval),
            };
            if result.is_ok() {
                backoff = Backoff::default();
            }
            if is_leading() {
                self.record(round, result, session.bases.problem.clone())
                    .await;
            }
        }
    }

    async fn record(&self, round: Round, result: io::Result<()>, base_problem: Option<String>) {
        let problem = result.err().map(|error| error.to_string());
        {
            let mut progress = self.progress.locked();
            match &problem {
                Some(problem) if *problem != progress.problem => {
                    tracing::warn!(problem, "an upload to archive.url has failed");
                }
                None if !progress.problem.is_empty() && !progress.is_uploading => {
                    tracing::info!("uploads have resumed")
                }
                _ => {}
            }
            if let Some(gap) = round.gap.as_ref().filter(|gap| **gap != progress.problem) {
                tracing::error!(problem = gap, "the archive has a gap");
            }
            progress.is_uploading = problem.is_none();
            progress.problem = problem.or(round.gap).or(base_problem).unwrap_or_default();
            if round.position.is_some() {
                (progress.position, progress.keys_copied_ms) =
                    (round.position, round.keys_copied_ms);
            }
        }
        // An archive can have key backups that were never reported to this cluster.
        let keys = LogBackupRequest {
            keys_copied_ms: round.keys_copied_ms,
            ..LogBackupRequest::default()
        };
        let _ = self.reports.record(keys).await;
        if let Some(position) = round.position.filter(|_| round.has_final_segment) {
            let (no_principal, body) = (Principal::default(), LogBackup { position });
            let body = Body::LogBackup(body);
            if let Err(failure) = self.replica.propose_for(&no_principal, "", body).await {
                tracing::debug!(?failure, "cannot record the upload in the log");
            }
        }
    }
}

/// The retry delay after consecutive failed rounds. It only grows for rounds that wasted a file transfer.
#[derive(Default)]
struct Backoff {
    last: Duration,
}

impl Backoff {
    fn after_failure(&mut self, round: &Round, interval: Duration) -> Duration {
        let shortest = interval.min(RETRY_INTERVAL);
        if !round.has_wasted_file {
            return shortest;
        }
        self.last = (self.last * 2).clamp(shortest, BACKOFF_MAX);
        self.last
    }
}

/// Returns the current term if this node is the leader.
fn leading_term(replica: &Replica) -> Option<u64> {
    let status = replica.group.status();
    (status.role == Role::Leader).then_some(status.term)
}

/// Returns the time of the first event past `after_position` that needs uploading. Backup records don't count, or each
/// upload would trigger the next.
fn oldest_pending_ms(state: &StateStore, after_position: u64) -> io::Result<Option<u64>> {
    // Skip dropped events. After a URL change they are pending too, but reading them would need the archive.
    for position in after_position.max(state.dropped()) + 1..=state.head().position {
        let event = event_at(state, position)?;
        if !matches!(event.payload, Payload::BackupMade(_)) {
            return Ok(Some(event.time_ms));
        }
    }
    Ok(None)
}

/// The state shared by the upload rounds of one term.
#[derive(Default)]
struct UploadSession {
    uploader: Uploader,
    bases: BaseBuilder,
    /// Reopened after each failure, so that renewed credentials take effect.
    store: Option<Store>,
    /// Whether the archive was unreachable in the last round.
    is_down: bool,
}

impl UploadSession {
    fn new(local_bytes_max: u64) -> Self {
        Self {
            uploader: Uploader::new(local_bytes_max),
            ..Self::default()
        }
    }

    fn upload(&mut self, source: &UploadSource, round: &mut Round) -> io::Result<()> {
        let (replica, settings) = (&source.replica, &source.replica.settings);
        let url = Path::new(&settings.archive.url);
        // Don't create the directory: if a share isn't mounted, the backup would end up on this node's own disk.
        if !snakepit_bucket::is_url(url) && !url.is_dir() {
            return Err(io::Error::other(format!(
                "{} is not a directory; hint: create it, and check that its share is mounted on every node",
                url.display()
            )));
        }
        if self.store.is_none() && !replica.state.removals()?.is_empty() {
            snakepit_bucket::check_not_nested(url)?;
        }
        let store = self
            .store
            .take()
            .map_or_else(|| snakepit_bucket::open(url), Ok)?;
        let Some(history) = replica.state.history()? else {
            return Ok(());
        };
        let mut history = history.clone();
        for beginning in &mut history.beginnings {
            // Clear the positions and keep only the ids, so that a manifest is the same no matter who writes it.
            (beginning.position, beginning.index) = (0, 0);
        }
        let members = replica.group.status().members.into_iter();
        let origin = BackupRun {
            cluster_id: settings.node.cluster_id.clone(),
            history: Some(history),
            nodes: members.map(|member| member.address.client).collect(),
            interval_s: settings.archive.interval_s,
            ..BackupRun::default()
        };
        let result = self.uploader.upload(&store, source, origin, round);
        self.store = result.is_ok().then_some(store);
        let allows_base = round.allows_base && source.term.is_some();
        if let Some(folder) = self.uploader.folder().filter(|_| allows_base)
            && let Err(error) = self.bases.start_if_due(replica, folder)
        {
            self.bases.record_result(Err(error));
        }
        result
    }
}

/// The uploader's view of this node during one leader term. Its methods block.
struct UploadSource {
    replica: Arc<Replica>,
    /// `None` for the final upload at shutdown.
    term: Option<u64>,
    runtime: Handle,
    shutdown: CancellationToken,
    abort: CancellationToken,
}

impl UploadSource {
    /// Returns the store, unless the node has stopped or found its own data corrupt.
    fn state(&self) -> io::Result<&StateStore> {
        match self.abort.is_cancelled() || self.replica.check_in_service().is_err() {
            true => Err(io::Error::other("the node is out of service")),
            false => Ok(&self.replica.state),
        }
    }

    fn confirm_leadership(&self) -> io::Result<()> {
        if self.term.is_none() {
            return Ok(());
        }
        let barrier = self
            .runtime
            .block_on(self.shutdown.run_until_cancelled(async {
                let deadline = Instant::now() + CONFIRM_TIMEOUT;
                self.replica.catch_up(deadline).await
            }));
        match matches!(barrier, Some(Ok(_))) && leading_term(&self.replica) == self.term {
            true => Ok(()),
            false => Err(io::Error::other(
                "no quorum has confirmed the leader; hint: see `snakepit cluster status`",
            )),
        }
    }
}

impl Leader for UploadSource {
    fn confirmed_end(&self) -> io::Result<u64> {
        // The first barrier waits for all acknowledged writes. The second proves that none of them came from a later
        // leader.
        self.confirm_leadership()?;
        let position = self.state()?.head().position;
        self.confirm_leadership()?;
        Ok(position)
    }

    fn has_news(&self, after: u64) -> io::Result<bool> {
        let state = self.state()?;
        Ok(after < state.dropped() || oldest_pending_ms(state, after)?.is_some())
    }

    fn dropped(&self) -> u64 {
        self.replica.state.dropped()
    }

    fn points(&self, session_id: &str, first: u64, last: u64) -> io::Result<Points> {
        self.state()?.points(session_id, first, last)
    }
}

impl Original for UploadSource {
    fn hash_at(&self, position: u64) -> io::Result<Vec<u8>> {
        Ok(self.state()?.chain_hash(position)?.to_vec())
    }

    fn checkpoint(&self, size: u64) -> io::Result<(Vec<u8>, String)> {
        let checkpoint = Checkpoint {
            origin: origin(&self.replica.settings.node.cluster_id),
            size,
            root: self.state()?.tree_root(size)?,
        };
        let key = self.replica.signing_key.as_ref();
        let note = key.map(|key| checkpoint.sign(key)).unwrap_or_default();
        Ok((checkpoint.root.to_vec(), note))
    }

    fn events(&self, mut from: u64, to: u64) -> Events<'_> {
        let mut batch = Vec::new().into_iter();
        Box::new(iter::from_fn(move || {
            if from > to {
                return None;
            }
            if batch.len() == 0 {
                let read = |state: &StateStore| state.events(from, READ_EVENTS, READ_BYTES);
                match self.state().and_then(read) {
                    Ok(events) => batch = events.into_iter(),
                    Err(error) => return Some(Err(error)),
                }
            }
            from += 1;
            batch.next().map(Ok)
        }))
    }

    fn time(&self, time_ms: u64) -> String {
        time(time_ms)
    }

    fn peaks(&self, size: u64) -> io::Result<Vec<[u8; 32]>> {
        Ok(self.state()?.log_head(size)?.peaks)
    }

    fn lost(&self) -> Vec<Loss> {
        self.replica.state.lost_events()
    }

    fn end_of_loss(&self, from: u64, to: u64) -> io::Result<u64> {
        self.state()?.end_of_loss(from, to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rounds_that_waste_a_file_back_off() {
        let mut backoff = Backoff::default();
        let mut delay_s = |has_wasted_file| {
            let round = Round {
                has_wasted_file,
                ..Round::default()
            };
            backoff
                .after_failure(&round, Duration::from_secs(60))
                .as_secs()
        };
        let delays = [true; 9].map(&mut delay_s);
        assert_eq!(delays, [10, 20, 40, 80, 160, 320, 640, 900, 900]);
        assert_eq!([false, true].map(delay_s), [10, 900]);
    }
}
