//! The records that both stores exchange with Raft.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use snakepit_machine::{NodeRow, Proposal};

/// Identifies a log entry.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct EntryId {
    /// The term of the leader that proposed it.
    pub term: u64,
    /// Its index in the log, from 0.
    pub index: u64,
}

impl EntryId {
    /// Whether no Raft log can contain both entries. Each index has one entry, and terms never decrease.
    pub fn conflicts_with(self, other: Self) -> bool {
        match self.index.cmp(&other.index) {
            Ordering::Less => self.term > other.term,
            Ordering::Equal => self.term != other.term,
            Ordering::Greater => self.term < other.term,
        }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} of term {}", self.index, self.term)
    }
}

/// A Raft vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRecord {
    /// The term.
    pub term: u64,
    /// The node that received the vote.
    pub node_id: u64,
    /// Whether a quorum granted it, which makes the node the leader of the term.
    pub committed: bool,
}

/// The addresses of a node, and the id of its data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeAddress {
    /// Id of its data directory, see [`crate::Identity::incarnation`]. Other nodes refuse any other directory for the
    /// same node id.
    pub incarnation: String,
    /// host:port for clients (gRPC).
    pub client: String,
    /// host:port for other nodes (gRPC).
    pub peer: String,
    /// host:port for health, metrics and the console (HTTP).
    pub http: String,
}

impl From<&NodeRow> for NodeAddress {
    fn from(row: &NodeRow) -> Self {
        Self {
            incarnation: row.incarnation.clone(),
            client: row.client.clone(),
            peer: row.peer.clone(),
            http: row.http.clone(),
        }
    }
}

impl NodeAddress {
    /// The node for [`ChangeNodes`](snakepit_machine::ChangeNodes).
    pub fn to_row(&self, voter: bool) -> NodeRow {
        NodeRow {
            incarnation: self.incarnation.clone(),
            client: self.client.clone(),
            peer: self.peer.clone(),
            http: self.http.clone(),
            web: String::new(),
            voter,
        }
    }
}

/// The members of the Raft group: one set of voters, or two during a membership change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipRecord {
    /// The sets of voters.
    pub configs: Vec<BTreeSet<u64>>,
    /// Voters and learners.
    pub nodes: BTreeMap<u64, NodeAddress>,
}

/// A log entry: its id and the stored bytes of its payload (see `codec::payload`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Its id.
    pub id: EntryId,
    /// Kind, version, checksum and body, as stored and as sent to other nodes.
    pub payload: Bytes,
}

/// A committed entry.
#[derive(Clone, Debug)]
pub struct ApplyEntry {
    /// Its id.
    pub id: EntryId,
    /// Its content.
    pub payload: EntryPayload,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq)]
pub enum EntryPayload {
    /// No content: the first entry of a new leader.
    Blank,
    /// Commands.
    Proposal(Proposal),
    /// A new membership.
    Membership(MembershipRecord),
}

/// The last applied entry, and the membership after it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedState {
    /// The last applied entry.
    pub last: Option<EntryId>,
    /// The last applied membership, and the entry that set it.
    pub membership_id: Option<EntryId>,
    /// The membership.
    pub membership: MembershipRecord,
    /// The highest state machine version of all applied entries; 0 if there is none.
    pub machine_version: u32,
}

/// A complete snapshot on disk: a folder with a manifest and files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotRef {
    /// Its id, unique on this node.
    pub id: String,
    /// Its folder.
    pub path: PathBuf,
    /// The applied state that it contains.
    pub state: AppliedState,
}
