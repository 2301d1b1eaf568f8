//! The type parameters of openraft.

use std::fmt;

use bytes::Bytes;
use openraft::impls::leader_id_std::LeaderId;
use snakepit_machine::Outcome;
use snakepit_storage::NodeAddress;

use crate::runtime::Runtime;

openraft::declare_raft_types!(
    /// A term has a single leader, as in the Raft paper, so a log id consists of a term and an index.
    pub TypeConfig:
        D = EncodedProposal,
        R = Applied,
        NodeId = u64,
        Node = NodeAddress,
        LeaderId = LeaderId<u64, u64>,
        AsyncRuntime = Runtime,
);

pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type Entry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type Payload = openraft::alias::EntryPayloadOf<TypeConfig>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot = openraft::alias::SnapshotOf<TypeConfig, snakepit_storage::SnapshotRef>;

/// A proposal in the form in which it is stored and sent. The leader encodes it once, with a checksum.
#[derive(Clone)]
pub struct EncodedProposal(pub Bytes);

impl fmt::Debug for EncodedProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "proposal of {} bytes", self.0.len())
    }
}

impl fmt::Display for EncodedProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The result of applying an entry: the outcome of each of its commands.
#[derive(Clone, Debug, Default)]
pub struct Applied(pub Vec<Outcome>);
