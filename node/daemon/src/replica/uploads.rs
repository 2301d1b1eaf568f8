//! Continuous backup: while this node leads, it uploads new events to `archive.url`. Nothing else waits for that, so a
//! bucket that hangs holds up neither writes nor a shutdown.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, iter, mem};

use snakepit_evidence::bases::NO_BASE;
use snakepit_evidence::checkpoint::{Checkpoint, origin};
use snakepit_evidence::format::time;
use snakepit_machine::{Body, LogBackup, Payload, Principal};
use snakepit_proto::cluster::ArchiveStatus;
use snakepit_raft::{Consistency, Role};
use snakepit_storage::StateStore;
use snakepit_storage::backup::{BackupRun, Events, Leader, Original, Points, Round, Uploader};
use snakepit_storage::file_store::Store;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::failure::invalid_data;
use crate::locks::Locked as _;
use crate::replica::Replica;
use crate::replica::bases::Bases;

/// Time between two looks at this node's role, and between two updates of the metrics.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time until a failed round is repeated, unless it has wasted a file.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The limit of the backoff after rounds that have. Each may cost the transfer of a whole segment.
const BACKOFF_MAX: Duration = Duration::from_secs(900);
/// Without new events, the leader only lists the files this often, to notice if some are gone.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
/// Time in which a quorum must confirm that this node leads.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits of one read from the store.
const READ_EVENTS: usize = 1_024;
const READ_BYTES: usize = 1 << 20;

/// Uploads events, and reports how far that has come.
#[derive(Debug)]
pub(crate) struct Uploads {
    replica: Arc<Replica>,
    /// What the rounds have found since this node has become the leader.
    found: Mutex<ArchiveStatus>,
}

impl Uploads {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        let found = Mutex::default();
        Self { replica, found }
    }

    /// `None` without `archive.url`.
    pub(crate) async fn status(&self) -> Option<ArchiveStatus> {
        let settings = &self.replica.settings.archive;
        if settings.url.is_empty() {
            return None;
        }
        let mut status = ArchiveStatus::default();
        if leading_term(&self.replica).is_some() {
            status = self.found.locked().clone();
            // Until the archive has responded, the last recorded backup is the best guess.
            let held = match status.position {
                Some(position) => position,
                None => self.replica.last_backup().await.position,
            };
            let oldest = self
                .replica
                .read_blocking(move |state| oldest_news(state, held));
            let now_ms = jiff::Timestamp::now().as_millisecond();
            let now_ms = (now_ms - self.replica.group.status().clock_offset_ms).unsigned_abs();
            let oldest_ms = oldest.await.unwrap_or_else(|_| {
                if status.problem.is_empty() {
                    status.problem =
                        "the leader cannot read the next event; hint: run `snakepit log verify`"
                            .into();
                }
                // It is at least as old as the last one.
                Some(self.replica.state.head().time_ms)
            });
            status.lag_ms =
                oldest_ms.map_or(0, |oldest_ms| now_ms.saturating_sub(oldest_ms).max(1));
        }
        (status.url, status.interval_s) = (settings.url.clone(), settings.interval_s);
        Some(status)
    }

    /// Upload and update the metrics until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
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
        let upload = async {
            loop {
                if let Some(term) = leading_term(&self.replica) {
                    self.lead(term, &stop).await;
                    *self.found.locked() = ArchiveStatus::default();
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        if !self.replica.settings.archive.url.is_empty() {
            stop.run_until_cancelled(async { tokio::join!(report, upload) })
                .await;
        }
    }

    /// Upload until the term is over.
    async fn lead(&self, term: u64, stop: &CancellationToken) {
        let interval = Duration::from_secs(self.replica.settings.archive.interval_s);
        let bytes_max = self.replica.settings.archive.local_bytes_max;
        let mut session = UploadSession::new(bytes_max);
        // The last event before the last round that has left nothing to do, and when it began.
        let mut settled: Option<(u64, Instant)> = None;
        let mut next = Instant::now();
        let mut backoff = Backoff::default();
        while leading_term(&self.replica) == Some(term) {
            if session.bases.has_ended() {
                settled = None;
            }
            let (position, now) = (self.replica.state.head().position, Instant::now());
            let is_idle = settled
                .is_some_and(|(last, began)| last == position && now < began + IDLE_CHECK_INTERVAL);
            if now < next || is_idle {
                let poll = now + POLL_INTERVAL;
                sleep_until(if is_idle { poll } else { next.min(poll) }).await;
                continue;
            }
            let source = LeadingNode {
                replica: self.replica.clone(),
                term,
                runtime: Handle::current(),
                stop: stop.clone(),
            };
            let mut moved = mem::take(&mut session);
            let work = tokio::task::spawn_blocking(move || {
                let mut round = Round::default();
                let result = moved.upload(&source, &mut round);
                (moved, round, result)
            });
            let (round, result);
            (session, round, result) = work.await.unwrap_or_else(|error| {
                let error = io::Error::other(error);
                (UploadSession::new(bytes_max), Round::default(), Err(error))
            });
            settled = (result.is_ok() && !round.is_behind).then_some((position, now));
            next = match &result {
                Ok(()) if round.is_behind => now,
                Ok(()) => now + interval,
                Err(_) => Instant::now() + backoff.after_failure(round, interval),
            };
            if result.is_ok() {
                backoff = Backoff::default();
            }
            if leading_term(&self.replica) == Some(term) {
                self.record(round, result, session.bases.problem.clone())
                    .await;
            }
        }
    }

    async fn record(&self, round: Round, result: io::Result<()>, of_bases: Option<String>) {
        let problem = result.err().map(|error| error.to_string());
        {
            let mut found = self.found.locked();
            match &problem {
                Some(problem) if *problem != found.problem => {
                    tracing::warn!(problem, "an upload to archive.url has failed");
                }
                None if !found.problem.is_empty() && !found.problem.starts_with(NO_BASE) => {
                    tracing::info!("uploads have resumed")
                }
                _ => {}
            }
            found.problem = problem.or(of_bases).unwrap_or_default();
            if round.position.is_some() {
                (found.position, found.keys_copied_ms) = (round.position, round.keys_copied_ms);
            }
        }
        if let Some(position) = round.position.filter(|_| round.has_final_segment) {
            let (nobody, body) = (
                Principal::default(),
                Body::LogBackup(LogBackup { position }),
            );
            if let Err(failure) = self.replica.propose_for(&nobody, "", body).await {
                tracing::debug!(?failure, "cannot record the upload in the log");
            }
        }
    }
}

/// The delays after the failed rounds since the last successful one.
#[derive(Default)]
struct Backoff {
    last: Duration,
}

impl Backoff {
    fn after_failure(&mut self, round: Round, interval: Duration) -> Duration {
        let shortest = interval.min(RETRY_INTERVAL);
        if !round.has_wasted_file {
            return shortest;
        }
        self.last = (self.last * 2).clamp(shortest, BACKOFF_MAX);
        self.last
    }
}

/// The term in which this node leads, if it does.
fn leading_term(replica: &Replica) -> Option<u64> {
    let status = replica.group.status();
    (status.role == Role::Leader).then_some(status.term)
}

/// The time of the first event after a position that is a reason for an upload. The record of a backup is none, or each
/// upload would cause the next.
fn oldest_news(state: &StateStore, after: u64) -> io::Result<Option<u64>> {
    // After a change of the URL, this is not the oldest one, but it needs no request.
    for position in after.max(state.dropped()) + 1..=state.head().position {
        let event = snakepit_proto::events::decode(&state.event(position)?.bytes);
        let event = event.map_err(invalid_data)?;
        if !matches!(event.payload, Payload::BackupMade(_)) {
            return Ok(Some(event.time_ms));
        }
    }
    Ok(None)
}

/// What the rounds of one term share.
#[derive(Default)]
struct UploadSession {
    uploader: Uploader,
    bases: Bases,
    /// Opened again after each failure, so that renewed credentials take effect.
    store: Option<Store>,
}

impl UploadSession {
    fn new(local_bytes_max: u64) -> Self {
        Self {
            uploader: Uploader::new(local_bytes_max),
            ..Self::default()
        }
    }

    fn upload(&mut self, source: &LeadingNode, round: &mut Round) -> io::Result<()> {
        let (replica, settings) = (&source.replica, &source.replica.settings);
        let url = Path::new(&settings.archive.url);
        // If it were created, a share that is not mounted would leave the backup on this node's own disk.
        if !snakepit_bucket::is_url(url) && !url.is_dir() {
            return Err(io::Error::other(format!(
                "{} is not a directory; hint: create it, and check that its share is mounted on every node",
                url.display()
            )));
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
            // Manifests name only the ids, whoever writes them.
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
        self.uploader.upload(&store, source, origin, round)?;
        self.store = Some(store);
        if let Some(folder) = self.uploader.folder().filter(|_| !round.is_behind)
            && let Err(error) = self.bases.begin_if_due(replica, folder)
        {
            self.bases.note(Err(error));
        }
        Ok(())
    }
}

/// This node during one term, for a thread that may block.
struct LeadingNode {
    replica: Arc<Replica>,
    term: u64,
    runtime: Handle,
    stop: CancellationToken,
}

impl LeadingNode {
    /// The store, unless the node is stopping or has found its own data damaged.
    fn state(&self) -> io::Result<&StateStore> {
        match self.stop.is_cancelled() || self.replica.check_in_service().is_err() {
            true => Err(io::Error::other("the node is out of service")),
            false => Ok(&self.replica.state),
        }
    }

    fn confirm(&self) -> io::Result<()> {
        let barrier = self.runtime.block_on(self.stop.run_until_cancelled(async {
            let (group, deadline) = (&self.replica.group, Instant::now() + CONFIRM_TIMEOUT);
            group.barrier(Consistency::Linearizable, deadline).await
        }));
        match matches!(barrier, Some(Ok(_))) && leading_term(&self.replica) == Some(self.term) {
            true => Ok(()),
            false => Err(io::Error::other(
                "no quorum has confirmed the leader; hint: see `snakepit cluster status`",
            )),
        }
    }
}

impl Leader for LeadingNode {
    fn confirmed_end(&self) -> io::Result<u64> {
        // The first barrier waits for all acknowledged writes. The second shows that none of a later leader is among them.
        self.confirm()?;
        let position = self.state()?.head().position;
        self.confirm()?;
        Ok(position)
    }

    fn has_news(&self, after: u64) -> io::Result<bool> {
        let state = self.state()?;
        Ok(after < state.dropped() || oldest_news(state, after)?.is_some())
    }

    fn dropped(&self) -> u64 {
        self.replica.state.dropped()
    }

    fn points(&self, session_id: &str, first: u64, last: u64) -> io::Result<Points> {
        self.state()?.points(session_id, first, last)
    }

    fn source_end(&self) -> io::Result<Option<u64>> {
        let state = self.state()?;
        let history = state.history()?;
        let first = history.and_then(|history| history.beginnings.last().map(|last| last.position));
        let Some(position) = first else {
            return Ok(None);
        };
        let event = snakepit_proto::events::decode(&state.event(position)?.bytes);
        Ok(match event.map_err(invalid_data)?.payload {
            Payload::ClusterRestored(body) => Some(body.position + body.left_out),
            _ => None,
        })
    }
}

impl Original for LeadingNode {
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
                match self
                    .state()
                    .and_then(|state| state.events(from, READ_EVENTS, READ_BYTES))
                {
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
                .after_failure(round, Duration::from_secs(60))
                .as_secs()
        };
        let delays = [true; 9].map(&mut delay_s);
        assert_eq!(delays, [10, 20, 40, 80, 160, 320, 640, 900, 900]);
        assert_eq!([false, true].map(delay_s), [10, 900]);
    }
}
