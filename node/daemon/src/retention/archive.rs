//! Archives old events to local segment files. The node that receives the request writes the segments and then records
//! their ranges in the log. Every node then moves its own copy of those events, or fetches the segment from a peer if
//! it has neither the events nor the file.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_machine::{Answer, ArchiveEvents, Body, SegmentRow};
use snakepit_proto::cluster::{self, archive_events_request::Through};
use snakepit_storage::StateStore;
use snakepit_storage::state_store::{SEGMENT_BYTES_MAX, SegmentStanding};
use tokio_util::sync::CancellationToken;

use crate::failure::{Failure, request_id_reused};
use crate::replica::completeness::SyncProgress;
use crate::replica::disk_space::{reclaim_space, reclaim_space_if_full};
use crate::replica::{DiskSpace, Replica, segments};
use crate::request::RequestContext;

/// How often to check that the segment files still exist, and to retry those that no member could supply.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// This node's archived segments.
#[derive(Debug)]
pub(crate) struct Archive {
    replica: Arc<Replica>,
    /// Held while events are moved from the store to segment files.
    move_lock: tokio::sync::Mutex<()>,
}

impl Archive {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        let move_lock = tokio::sync::Mutex::default();
        Self { replica, move_lock }
    }

    /// Archives events up to a position or a time. Returns the new segments.
    pub(crate) async fn archive_events(
        &self,
        context: &RequestContext,
        through: Option<Through>,
    ) -> Result<(u64, cluster::ArchiveEventsResponse), Failure> {
        let mut index = self.replica.barrier(context).await?.index;
        let read = self.replica.read_blocking(move |state| {
            let archived = state.head().archived;
            let through = match through {
                Some(Through::Position(position)) => position,
                Some(Through::TimeMs(time_ms)) => state.position_after(archived, time_ms)?,
                None => 0,
            };
            Ok((archived, through))
        });
        let (archived, through) = read.await?;
        let position = self.replica.state.head().position;
        if through == 0 || through > position {
            return Err(Failure::Invalid(format!(
                "events up to {through} cannot be archived, the log has {position} events; hint: use a position or a time that exists"
            )));
        }
        let dropped = self.replica.state.dropped();
        if dropped > archived && through > archived {
            return Err(Failure::Refused(format!(
                "this node has dropped the events up to {dropped}, which archive.url has; hint: lower archive.local_bytes_max instead"
            )));
        }
        let mut first = archived + 1;
        while first <= through {
            if self.is_short_of_space().await? {
                // Reclaim the previous segment's space before writing the next one.
                self.move_events().await?;
            }
            let write_segment = self.replica.read_blocking(move |state| {
                Ok(state.seal_next(first, through, SEGMENT_BYTES_MAX)?)
            });
            let segment = match write_segment.await {
                Err(failure) if is_disk_full(&failure) => {
                    return Err(self.disk_full_error(archived, first));
                }
                segment => segment?,
            };
            let last = segment.last;
            let body = Body::ArchiveEvents(ArchiveEvents {
                first,
                last,
                root: segment.root.to_vec(),
                hash: segment.hash.to_vec(),
            });
            // A retry needs no request id, because it skips the events that are already archived.
            match self.replica.propose_without_id(context, body).await? {
                (proposed_index, Answer::Done { .. }) => index = proposed_index,
                _ => return Err(request_id_reused()),
            }
            self.replica.wait_until_applied(context, index).await?;
            // A concurrent request may have archived further.
            first = self.replica.state.head().archived.max(last) + 1;
        }
        let segments = self.read_segments(archived).await?;
        Ok((index, cluster::ArchiveEventsResponse { segments }))
    }

    /// Whether the disk is low on space, or a few more segments could fill it.
    async fn is_short_of_space(&self) -> Result<bool, Failure> {
        let available_bytes = self.replica.read_blocking(|state| Ok(state.archive_room()));
        Ok(available_bytes.await? < 4 * SEGMENT_BYTES_MAX
            || self.replica.disk_space().0 >= DiskSpace::Low)
    }

    /// Builds the error for a request that ran out of disk space at position `first`. `archived` is the last position
    /// that was already archived before the request.
    fn disk_full_error(&self, archived: u64, first: u64) -> Failure {
        let failure = Failure::Refused(format!(
            "node {} has too little disk space to archive the events from {first} on; hint: add space, or set \
             audit.archive_dir to a folder on another disk and restart the node",
            self.replica.id()
        ));
        match first - 1 {
            last if last == archived => failure,
            last => failure
                .mark_partly_done(|rest| format!("events up to {last} are archived, but {rest}")),
        }
    }

    /// Lists the segments that start after a position.
    async fn read_segments(&self, after: u64) -> Result<Vec<cluster::Segment>, Failure> {
        let read = self.replica.read_blocking(move |state| {
            let mut rows = state.segments()?;
            rows.retain(|row| row.first > after);
            rows.iter().map(|row| to_message(state, row)).collect()
        });
        read.await
    }

    /// Lists all segments, and where this node stores each one's events.
    pub(crate) async fn list_segments(&self) -> Result<cluster::ListSegmentsResponse, Failure> {
        Ok(cluster::ListSegmentsResponse {
            node_id: self.replica.id(),
            segments: self.read_segments(0).await?,
        })
    }

    /// Runs the background task that moves archived events to segment files, fetches missing segments and reclaims disk
    /// space, until `stop`.
    pub(crate) async fn run_archiver(self: Arc<Self>, stop: CancellationToken) {
        let tracker = &self.replica.completeness;
        // The archived position at the last successful check, and when that check expires.
        let mut last_check: Option<(u64, Instant)> = None;
        let (mut last_reclaim, mut verified_departures) = (None, Vec::new());
        while let Some(index) = tracker.next_check(&stop).await {
            let leaving = tracker.leaving_members();
            // A member that is leaving may have the only intact copy of a segment, so verify this node's files once
            // before it stops.
            if leaving.iter().any(|id| !verified_departures.contains(id)) {
                if let Err(failure) = segments::find_damaged(&self.replica).await {
                    tracing::error!(?failure, "the archive cannot be read");
                    continue;
                }
                verified_departures = leaving;
            }
            let archived = self.replica.state.head().archived;
            let is_check_current = last_check.is_some_and(|(checked_position, until)| {
                checked_position == archived && Instant::now() < until
            });
            if is_check_current && !tracker.is_membership_changing() {
                tracker.update(|it| it.segments.index = index);
            } else {
                let is_done = self.sync_segments(index).await;
                let is_done = is_done
                    .inspect_err(|failure| tracing::error!(?failure, "the archive cannot be read"));
                last_check = is_done
                    .unwrap_or(false)
                    .then(|| (archived, Instant::now() + FULL_CHECK_INTERVAL));
            }
            reclaim_space_if_full(&self.replica, &mut last_reclaim).await;
        }
    }

    /// Fetches missing and damaged segments, and moves archived events to their files. Returns whether this node has
    /// done all that it can.
    async fn sync_segments(&self, index: u64) -> Result<bool, Failure> {
        let tracker = &self.replica.completeness;
        let read = self.replica.read_blocking(|state| {
            let rows = state.segments()?.into_iter();
            rows.map(|row| match state.standing(&row)? {
                SegmentStanding::Moved if !state.opens(&row) => Ok((SegmentStanding::Missing, row)),
                standing => Ok((standing, row)),
            })
            .collect()
        });
        let segments: Vec<(SegmentStanding, SegmentRow)> = read.await?;
        // An operator may have replaced a damaged file with an intact one.
        if !tracker.current().damaged.is_empty() && !tracker.is_membership_changing() {
            let known_damaged = tracker.current().damaged.clone();
            let mut rows: Vec<SegmentRow> = segments.iter().map(|(_, row)| row.clone()).collect();
            rows.retain(|row| known_damaged.contains(&row.first));
            let read = self
                .replica
                .read_blocking(|state| Ok(state.damaged_among(rows)?));
            let damaged = read.await?;
            tracker.current().damaged = damaged.iter().map(|row| row.first).collect();
        }
        let damaged = tracker.current().damaged.clone();
        let missing = segments.iter().filter(|(standing, row)| {
            let is_damaged = *standing != SegmentStanding::Dropped && damaged.contains(&row.first);
            *standing == SegmentStanding::Missing || is_damaged
        });
        let mut progress = SyncProgress {
            missing: missing.clone().count() as u64,
            ..SyncProgress::default()
        };
        for (_, row) in missing {
            tracker.update(|it| it.segments.set_missing(progress.missing));
            match segments::copy(&self.replica, row, &mut progress.unresponsive).await {
                Ok(true) => progress.missing -= 1,
                Ok(false) => progress.lost += 1,
                Err(error) => {
                    tracing::error!(first = row.first, %error, "a segment cannot be stored")
                }
            }
        }
        let is_done = tracker.update(|it| it.segments.record_attempt(progress, index));
        Ok(self.move_events().await? && is_done)
    }

    /// Moves all archived events out of the store and reclaims their space. Returns `false` if a retry is worthwhile
    /// soon.
    async fn move_events(&self) -> Result<bool, Failure> {
        let replica = &self.replica;
        let _moving = self.move_lock.lock().await;
        let segments_in_store = replica.read_blocking(|state| {
            let mut rows = state.segments()?;
            rows.retain(|row| row.last > state.dropped() && state.holds(row.first, row.last));
            Ok(rows)
        });
        let (mut is_done, mut has_moved) = (true, false);
        for row in segments_in_store.await? {
            if has_moved && self.is_short_of_space().await? {
                reclaim_space(replica).await;
                has_moved = false;
            }
            let (first, last) = (row.first, row.last);
            let move_segment = replica.read_blocking(move |state| Ok(state.move_out(&row)?));
            match move_segment.await {
                Ok(()) => {
                    tracing::info!(first, last, "events were moved to the archive");
                    has_moved = true;
                }
                Err(failure) if is_disk_full(&failure) => {
                    tracing::warn!(
                        first,
                        last,
                        "the disk has no room for a segment, so its events stay in the store; hint: add space, or set audit.archive_dir to a folder on another disk"
                    );
                    break;
                }
                Err(failure) => {
                    tracing::error!(first, last, ?failure, "events cannot be archived");
                    is_done = false;
                }
            }
        }
        if has_moved {
            reclaim_space(replica).await;
        }
        Ok(is_done)
    }
}

fn is_disk_full(failure: &Failure) -> bool {
    let kinds = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded];
    matches!(failure, Failure::Storage(error) if kinds.contains(&error.kind()))
}

/// Converts a segment to its message. The field `standing` says where this node keeps its events.
fn to_message(state: &StateStore, row: &SegmentRow) -> Result<cluster::Segment, Failure> {
    let standing = match state.standing(row)? {
        SegmentStanding::Held => "held",
        SegmentStanding::Moved => "moved",
        SegmentStanding::Missing => "missing",
        SegmentStanding::Dropped => "dropped",
    };
    let file = state.segment_file(row.first, row.last);
    let bytes = file.as_ref().and_then(|file| std::fs::metadata(file).ok());
    Ok(cluster::Segment {
        first: row.first,
        last: row.last,
        root: row.root.clone().into(),
        hash: row.hash.clone().into(),
        archived_ms: row.archived_ms,
        standing: standing.into(),
        file: file
            .map(|file| file.display().to_string())
            .unwrap_or_default(),
        bytes: bytes.map_or(0, |metadata| metadata.len()),
    })
}
