//! Why a proposal, a read barrier or the start of the group failed.

use std::io;

use snakepit_machine::{Outcome, Rejection};

/// A command that was committed and applied.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposed {
    /// The index of its log entry. The outcome is valid at this index.
    pub index: u64,
    /// Outcome from the state machine.
    pub outcome: Outcome,
    /// Whether the outcome is known to be the stored answer to an earlier request with the same id.
    pub is_stored: bool,
}

/// Why a command has no outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Definitely not done: no leader accepted the command.
    #[error("no leader accepts writes at the moment; hint: retry on this or another node")]
    NoLeader {
        /// Leader, if it is known and is another node.
        leader: Option<u64>,
    },
    /// Definitely not done: a queue or a disk is full.
    #[error("{0}")]
    Exhausted(Rejection),
    /// Definitely not done: the node is stopping.
    #[error("this node is stopping; hint: retry on another node")]
    Stopping,
    /// Definitely not done: the command is too large for a log entry.
    #[error("{0}")]
    TooLarge(String),
    /// Definitely not done: a member runs a release that does not know the command.
    #[error("{0}")]
    Unsupported(String),
    /// Maybe done: the response was lost, or the deadline passed first.
    #[error("{0}; the write may have been done; hint: retry with the same request id")]
    Unknown(String),
}

impl ProposeError {
    /// Whether the command may have taken effect.
    pub fn maybe_done(&self) -> bool {
        matches!(self, Self::Unknown(_))
    }
}

/// Why a read barrier failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// There is no leader, or it has no quorum.
    #[error(
        "no leader confirms reads at the moment; hint: retry on this or another node, or set x-snakepit-consistency: stale"
    )]
    NoLeader {
        /// Leader, if it is known and is another node.
        leader: Option<u64>,
    },
    /// The deadline passed first.
    #[error("the read's deadline passed before it was confirmed; hint: retry, or allow more time")]
    Deadline,
    /// The node is stopping.
    #[error("this node is stopping; hint: retry on another node")]
    Stopping,
}

/// Why the group could not be started on this node.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings contradict each other.
    #[error(
        "the raft settings contradict each other: {0}; hint: election timeouts must exceed the heartbeat interval"
    )]
    Settings(#[from] openraft::ConfigError),
    /// The stores cannot be read.
    #[error("the raft stores cannot be read: {0}")]
    Stores(#[from] io::Error),
    /// The cluster uses a newer version of the state machine than this node may run.
    #[error(
        "the cluster uses version {current} of the state machine, but raft.machine_version_max is {max}; hint: raise the setting, a cluster never returns to an older version"
    )]
    Version {
        /// Version that the cluster uses.
        current: u32,
        /// Highest version that this node may run.
        max: u32,
    },
    /// openraft cannot run.
    #[error("raft cannot run: {0}")]
    Raft(String),
}

/// Why leadership was not transferred.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// Only the leader can transfer leadership.
    #[error("this node is not the leader; hint: send the request to the leader")]
    NotLeader {
        /// Leader, if it is known.
        leader: Option<u64>,
    },
    /// The requested node is not another voter, does not respond, or lacks too many entries.
    #[error(
        "node {node} cannot lead: it is not one of the other voters, does not respond, or is not up to date; hint: see \
         `snakepit cluster status`"
    )]
    Unsuitable {
        /// The requested node.
        node: u64,
    },
    /// No other voter can become the leader.
    #[error("no other voter responds and is up to date; hint: see `snakepit cluster status`")]
    NoCandidate,
    /// The other node did not become the leader in time.
    #[error("node {node} did not become the leader in time; hint: see `snakepit cluster status`")]
    Timeout {
        /// The other node.
        node: u64,
    },
}
