//! Deletes sessions and global programs whose deadline has passed. The leader proposes the deletions. Their exact time
//! does not matter, because reads and commands treat expired sessions and programs as deleted.
//!
//! After an outage, the leader first proposes [`EndOutage`]: sessions and global programs get their whole time
//! to live again. Deadlines that have passed but no longer count are then moved by the same commands.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use snakepit_machine::{Body, Command, EndOutage, ExpireProgram, ExpireSession, Origin};
use snakepit_storage::StateStorage;
use tokio_util::sync::CancellationToken;

use crate::ProposeError;
use crate::members::leadership::Leadership;
use crate::propose::clock::ClusterClock;
use crate::propose::intake::Intake;
use crate::runtime::{self, Instant, StateBackend};

const SWEEP_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of sessions, and of programs, that one sweep deletes.
const SWEEP_MAX: usize = 512;
/// Approximate size of a command that deletes one of them, in bytes.
const COMMAND_BYTES: usize = 128;
/// How long the leader waits until all members support [`EndOutage`]. A member that has just started has not reported its
/// release yet.
const SUPPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Expires sessions and global programs while this node is the leader.
pub(crate) struct Sweeper {
    pub(crate) store: Arc<StateBackend>,
    pub(crate) leadership: Leadership,
    pub(crate) intake: Intake,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) stop: CancellationToken,
}

impl Sweeper {
    pub(crate) async fn run(self) {
        let mut unsupported_since: Option<Instant> = None;
        while runtime::next_interval(SWEEP_INTERVAL, &self.stop).await {
            if self.leadership.leader() != Some(self.leadership.local) {
                unsupported_since = None;
                continue;
            }
            // Without a majority, sessions that end now might be deleted after the outage.
            if !self.clock.has_majority() {
                continue;
            }
            let Some(time_ms) = self.clock.outage_end_ms() else {
                self.expire().await;
                continue;
            };
            let end = vec![Body::EndOutage(EndOutage { time_ms })];
            match self.propose(end).await {
                Ok(()) => self.clock.end_outage(time_ms),
                // If it stays so, a node of an earlier release is a member. Then sessions end as in that release.
                Err(ProposeError::Unsupported(reason)) => {
                    let since = *unsupported_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= SUPPORT_TIMEOUT {
                        tracing::warn!(reason, "sessions may have expired during the outage");
                        self.clock.end_outage(time_ms);
                    }
                }
                // The next sweep tries again.
                Err(_) => {}
            }
        }
    }

    async fn expire(&self) {
        let (store, now_ms) = (self.store.clone(), self.clock.now_ms());
        match runtime::blocking(move || due(&store, now_ms)).await {
            Ok(due) if due.is_empty() => {}
            // If this fails, the next sweep tries again.
            Ok(due) => drop(self.propose(due).await),
            Err(error) => {
                tracing::error!(%error, "the expiry times of sessions and programs cannot be read");
            }
        }
    }

    /// Propose commands, and wait until they are applied.
    async fn propose(&self, bodies: Vec<Body>) -> Result<(), ProposeError> {
        let bytes = bodies.len() * COMMAND_BYTES;
        let origin = Origin {
            node: self.leadership.local,
            ..Origin::default()
        };
        let commands = bodies.into_iter().map(|body| Command {
            origin: origin.clone(),
            body,
        });
        let (result, _) = self.intake.enqueue(commands.collect(), bytes, true)?;
        match self.stop.run_until_cancelled(result).await {
            Some(Ok(result)) => result.map(drop),
            Some(Err(_)) | None => Err(ProposeError::Stopping),
        }
    }
}

fn due(store: &StateBackend, now_ms: u64) -> io::Result<Vec<Body>> {
    let (sessions, programs) = store.due(now_ms, SWEEP_MAX)?;
    let sessions = sessions
        .into_iter()
        .map(|session_id| Body::ExpireSession(ExpireSession { session_id }));
    let programs = programs
        .into_iter()
        .map(|program_id| Body::ExpireProgram(ExpireProgram { program_id }));
    Ok(sessions.chain(programs).collect())
}
