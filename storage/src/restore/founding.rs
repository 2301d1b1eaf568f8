//! The last steps of a restore: a state with the events of an old cluster becomes that of the only node of a new one.

use std::io;

use snakepit_machine::{Body, Command, Limits, Proposal};

use crate::lineage::{INDEX_STEP, restores_before};
use crate::records::{
    ApplyEntry, EntryId, EntryPayload, MembershipRecord, NodeAddress, VoteRecord,
};
use crate::traits::{LogStorage, StateStorage, wait_for_flush};

/// A completed step of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The empty state is open.
    Opened,
    /// This many bytes of a base are read. An error of this step is ignored.
    BaseRead(u64),
    /// This many index files of the archive are read. An error of this step is ignored.
    IndexesRead(u64),
    /// An old file cannot be read, for this reason. The restore begins again, at a later base.
    Damaged(String),
    /// The search for later erasures has reached this position. An error of this step is ignored.
    Searched(u64),
    /// A base cannot be used, for this reason. The restore begins earlier.
    BaseSkipped(String),
    /// Events up to this position are in the state. There are several of these steps.
    Loaded(u64),
    /// The entries of the Raft log that the old nodes had not applied are applied.
    LogApplied,
    /// The search for events to remove has reached this position.
    Scanned(u64),
    /// Events up to this position are in the state, without those that are removed.
    Rewritten(u64),
    /// The new node is the only member.
    Founded,
    /// The log says that the cluster was restored, and later erasures and changes of users are repeated.
    Recorded,
    /// The Raft log is ready.
    Voted,
}

/// How a restored cluster begins.
#[derive(Clone, Debug)]
pub struct Founding {
    /// Id of its only node.
    pub id: u64,
    /// The addresses and the incarnation of this node.
    pub address: NodeAddress,
    /// The version of the state machine that decides the commands.
    pub machine_version: u32,
    /// A random number that selects the first log index. So watches can tell two restores of the same events apart.
    pub random: u64,
    /// The first commands.
    pub commands: Vec<Body>,
}

impl Founding {
    /// Make the node the only member, apply the commands, and begin its Raft log, which must be empty.
    ///
    /// # Errors
    ///
    /// A store cannot write, a command is refused, or `on_step` fails.
    pub fn write(
        self,
        state: &impl StateStorage,
        log: &impl LogStorage,
        mut on_step: impl FnMut(Step) -> io::Result<()>,
    ) -> io::Result<()> {
        let old = state.applied()?.last.unwrap_or_default();
        let first = (restores_before(old.index) + 1) * INDEX_STEP + self.random % (INDEX_STEP / 2);
        let id = |number: u64| EntryId {
            term: old.term,
            index: first + number,
        };
        let node_id = self.id;
        apply(state, id(0), self.membership())?;
        on_step(Step::Founded)?;
        apply(state, id(1), self.proposal(state.time_ms()))?;
        on_step(Step::Recorded)?;
        // No log can replace events that a power cut destroys. And new nodes need a snapshot.
        state.build_snapshot()?;
        // Without a vote in the last term, a later leader could write entries with an earlier one.
        let vote = VoteRecord {
            term: old.term,
            node_id,
            committed: false,
        };
        wait_for_flush(|flushed| log.save_vote(vote, flushed))?;
        wait_for_flush(|flushed| log.purge(id(1), flushed))?;
        on_step(Step::Voted)
    }

    fn membership(&self) -> EntryPayload {
        EntryPayload::Membership(MembershipRecord {
            configs: vec![[self.id].into()],
            nodes: [(self.id, self.address.clone())].into(),
        })
    }

    /// The entry with the first commands. It has the time of the restored moment: when the node starts, the cluster
    /// notices the outage since then, and extends the deadlines of sessions by that time.
    fn proposal(self, time_ms: u64) -> EntryPayload {
        let command = |body| Command::from_node(self.id, body);
        EntryPayload::Proposal(Proposal {
            time_ms,
            version: self.machine_version,
            limits: Limits::default(),
            commands: self.commands.into_iter().map(command).collect(),
        })
    }
}

/// Apply an entry that must not be refused.
fn apply(state: &impl StateStorage, id: EntryId, payload: EntryPayload) -> io::Result<()> {
    let outcomes = state.apply(vec![ApplyEntry { id, payload }])?;
    for outcome in outcomes.into_iter().flatten() {
        outcome.map_err(io::Error::other)?;
    }
    Ok(())
}
