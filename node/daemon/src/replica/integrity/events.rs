//! Scrubs the stored events in the background to detect disk corruption, and decides how to repair it.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use snakepit_raft::{CopyClient, Role, Trust};
use snakepit_storage::StateStore;
use snakepit_storage::identity::write_json;
use snakepit_storage::priority::Priority;
use snakepit_storage::state_store::EventCheck;

use super::{HealRecord, IntegrityStatus, take_out_of_service};
use crate::replica::segments::ArchiveRepair;
use crate::replica::{Replica, segments};

/// The bytes of stored events to check per round.
const ROUND_BYTES: usize = 4 << 20;
/// The pause between full scrubs. Disks degrade slowly, and an idle node should stay idle.
const CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
/// Progress is saved after this many rounds. Scrubbing a long log takes weeks, so it must survive restarts.
const UNSAVED_ROUNDS_MAX: u32 = 16;

/// Corruption found in this node's stored events.
#[derive(Clone, Debug)]
pub(super) struct Damage {
    /// Position of an event near the damage.
    position: u64,
    reason: String,
}

/// The progress of the scrubber, which checks a batch of events per round and pauses after each full pass.
#[derive(Debug, Default)]
pub(super) struct Scrubber {
    check: EventCheck,
    /// When the last full pass finished.
    completed: Option<Instant>,
    /// Where the progress of a long scrub is saved.
    file: PathBuf,
    unsaved_rounds: u32,
}

impl Scrubber {
    /// Resumes the scrub of a previous process. Starts over if the saved position can't be read.
    pub(super) fn resume(data_dir: &Path) -> Self {
        let file = data_dir.join("checked.json");
        let stored = std::fs::read(&file).ok();
        let position = stored.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self {
            check: EventCheck::of_block(position.unwrap_or(1)),
            file,
            ..Self::default()
        }
    }

    /// Checks the next batch of events, unless the scrubber is pausing.
    fn run(&mut self, state: &StateStore, round_bytes: usize, now: Instant) -> io::Result<()> {
        if let Some(completed) = self.completed {
            if now.saturating_duration_since(completed) < CHECK_INTERVAL {
                return Ok(());
            }
            (self.check, self.completed) = (EventCheck::default(), None);
        }
        self.unsaved_rounds += 1;
        if Priority::Hashing.run(|| state.check_events(&mut self.check, round_bytes))? {
            (self.completed, self.unsaved_rounds) = (Some(now), 0);
            // Only long scrubs save their progress, so the file may not exist.
            let _ = std::fs::remove_file(&self.file);
        } else if self.unsaved_rounds >= UNSAVED_ROUNDS_MAX {
            self.unsaved_rounds = 0;
            if let Err(error) = write_json(&self.file, &self.check.next_position()) {
                tracing::warn!(%error, "the position of the integrity check cannot be stored");
            }
        }
        Ok(())
    }
}

/// Checks the next batch of events against their hashes. Returns any damage that fetching a segment can't repair.
pub(super) async fn scrub_next_batch(replica: &Replica, scrubber: &mut Scrubber) -> Option<Damage> {
    let mut owned_scrubber = std::mem::take(scrubber);
    let result = replica.read_blocking(move |state| {
        let result = owned_scrubber.run(state, ROUND_BYTES, Instant::now());
        Ok((owned_scrubber, result))
    });
    let (owned_scrubber, result) = result.await.ok()?;
    *scrubber = owned_scrubber;
    let error = result.err()?;
    if error.kind() != io::ErrorKind::InvalidData {
        if error.kind() == io::ErrorKind::NotFound {
            // The segment is not on this node yet. Continue after the archived events.
            scrubber.check = EventCheck::after(replica.state.head().archived);
        } else {
            tracing::error!(%error, "stored events cannot be read");
        }
        return None;
    }
    // If only an archived segment is damaged, a copy from another node is enough.
    match segments::repair(replica).await {
        Ok(ArchiveRepair::NotNeeded) => Some(Damage {
            position: scrubber.check.next_position(),
            reason: error.to_string(),
        }),
        Ok(ArchiveRepair::Complete) => None,
        Ok(ArchiveRepair::Incomplete) => {
            scrubber.check = EventCheck::after(replica.state.head().archived);
            None
        }
        Err(failure) => {
            tracing::warn!(
                ?failure,
                "the archived segments cannot be checked; trying again"
            );
            None
        }
    }
}

/// Heals the node if another node has an intact copy. Until one does, this node is read-only.
pub(super) async fn repair(replica: &Replica, damage: &Damage) {
    let status = replica.group.status();
    let purged = status.purged.unwrap_or(0);
    let others = status
        .members
        .iter()
        .filter(|other| other.id != replica.id());
    let copy_checks = others.map(|other| async move {
        let client = CopyClient::new(replica.group.local(), other.id, &other.address);
        let is_intact = client.has_intact_copy(damage.position, purged).await;
        is_intact.then_some(other.id)
    });
    let intact_nodes: Vec<u64> = join_all(copy_checks).await.into_iter().flatten().collect();
    // A node is only safe to copy from if it has all committed entries. So a damaged leader first hands over to an
    // intact node, which proves this by winning the election.
    let can_heal = match status.role {
        Role::Leader => transfer_leadership(replica, &intact_nodes).await,
        _ => !intact_nodes.is_empty(),
    };
    if !can_heal {
        return become_read_only(replica, damage, status.members.len()).await;
    }
    take_out_of_service(replica, &damage.reason).await;
}

/// Transfers leadership to one of `nodes`. Returns whether any of them took over.
async fn transfer_leadership(replica: &Replica, nodes: &[u64]) -> bool {
    for &node in nodes {
        match replica.group.transfer_leader(Some(node)).await {
            Ok(_) => return true,
            Err(error) => {
                tracing::warn!(%error, node, "this node can repair itself only while another node is the leader");
            }
        }
    }
    false
}

async fn become_read_only(replica: &Replica, damage: &Damage, members: usize) {
    if matches!(replica.integrity.status(), IntegrityStatus::ReadOnly(_)) {
        return;
    }
    if members <= 1
        && let Err(error) = HealRecord::request(&replica.settings.node.data_dir, &damage.reason)
    {
        tracing::warn!(%error, "the damage cannot be recorded; after a restart, this node must detect it again");
    }
    replica.set_read_only(&damage.reason);
    replica.group.set_trust(Trust::InDoubt).await;
}

#[cfg(test)]
mod tests {
    use snakepit_machine::{Body, Command, CreateSession, Limits, Origin, Proposal};
    use snakepit_storage::{ApplyEntry, EntryId, EntryPayload, StateStorage as _};

    use super::*;

    fn create_sessions(state: &StateStore, count: u64) {
        let commands = (0..count).map(|number| Command {
            origin: Origin::default(),
            body: Body::CreateSession(CreateSession {
                session_id: format!("s{number}"),
                metadata: Default::default(),
                ttl_ms: 3_600_000,
                config: Default::default(),
                subject: String::new(),
            }),
        });
        let payload = EntryPayload::Proposal(Proposal {
            time_ms: 1_000,
            version: 1,
            limits: Limits::default(),
            commands: commands.collect(),
        });
        let id = EntryId { term: 1, index: 1 };
        state.apply(vec![ApplyEntry { id, payload }]).unwrap();
    }

    #[test]
    fn an_idle_node_pauses_between_scrubs() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateStore::open(dir.path()).unwrap();
        create_sessions(&state, 300);
        let mut scrubber = Scrubber::resume(dir.path());
        let start = Instant::now();
        for round in 0..700 {
            let now = start + Duration::from_secs(5 * round);
            scrubber.run(&state, ROUND_BYTES, now).unwrap();
            assert_eq!(scrubber.completed, Some(start));
        }
        assert_eq!(scrubber.check.next_position(), 301);
        let next = start + CHECK_INTERVAL;
        scrubber.run(&state, ROUND_BYTES, next).unwrap();
        assert_eq!(scrubber.completed, Some(next));
    }

    #[test]
    fn a_long_check_continues_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateStore::open(dir.path()).unwrap();
        create_sessions(&state, 300);
        let mut scrubber = Scrubber::resume(dir.path());
        for _ in 0..280 {
            scrubber.run(&state, 1, Instant::now()).unwrap();
        }
        let mut scrubber = Scrubber::resume(dir.path());
        assert_eq!(scrubber.check.next_position(), 257);
        scrubber.run(&state, ROUND_BYTES, Instant::now()).unwrap();
        assert_eq!(Scrubber::resume(dir.path()).check.next_position(), 1);
    }
}
