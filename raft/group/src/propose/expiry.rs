//! Deletes sessions and global programs whose deadline has passed. The leader proposes the deletions. Their exact time
//! does not matter, because reads and commands treat expired sessions and programs as deleted.
//!
//! After an outage, nothing is deleted until the proposer has written its end to the log. Deadlines that have passed but
//! no longer count are then moved by the same commands.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use snakepit_machine::{Body, Command, ExpireProgram, ExpireSession};
use snakepit_storage::StateStorage;
use tokio_util::sync::CancellationToken;

use crate::ProposeError;
use crate::clock::ClusterClock;
use crate::peers::leadership::Leadership;
use crate::propose::queue::Intake;
use crate::runtime::{self, StateBackend};

const SWEEP_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of sessions, and of programs, that one sweep deletes.
const SWEEP_MAX: usize = 512;
/// Approximate size of a command that deletes one of them, in bytes.
const COMMAND_BYTES: usize = 128;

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
        while runtime::next_interval(SWEEP_INTERVAL, &self.stop).await {
            // Without a majority, sessions that end now might be deleted after the outage.
            if self.leadership.leader() != Some(self.leadership.local) || !self.clock.has_majority()
            {
                continue;
            }
            match self.clock.outage_end_ms() {
                None => self.expire().await,
                // The proposer ends an outage before its next entry, and an idle cluster has none.
                Some(_) => drop(self.propose(Vec::new()).await),
            }
        }
    }

    async fn expire(&self) {
        let (store, now_ms) = (self.store.clone(), self.clock.settled_ms());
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
        let node = self.leadership.local;
        let commands = bodies
            .into_iter()
            .map(|body| Command::from_node(node, body));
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
