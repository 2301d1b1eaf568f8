//! The Raft group: openraft with our stores and our network.
//!
//! Only this crate uses openraft. [`Group`] is its interface: it proposes commands from any node, provides read
//! barriers and the status of the group, and serves the other nodes.
//!
//! | Module | Content |
//! |---|---|
//! | `group`, `options`, `status`, `error` | The interface, its settings and its errors |
//! | `propose` | The path of a command from a client to the log of the leader, and the time of the cluster |
//! | `read` | What a node checks before it answers a read from its own rows |
//! | `members` | Who belongs to the group and who leads it, and which data directories may take part |
//! | `jobs` | Which node runs a job, and what happens if that node is lost |
//! | `store` | openraft's access to the Raft log, the state and the snapshots, and when old entries are deleted |
//! | `network` | Messages that openraft sends to other nodes |
//! | `server` | Messages that openraft receives from other nodes |
//! | `copies` | Copies of snapshots and archived events for nodes that replace their data |
//! | `runtime`, `simulation`, `bugs` | Time, tasks and connections, real or simulated, and known bugs to find |
//! | `types` | The type parameters of openraft |

mod bugs;
mod copies;
mod error;
mod group;
mod jobs;
mod members;
mod network;
mod options;
mod propose;
mod read;
mod runtime;
mod server;
#[cfg(feature = "simulation")]
pub mod simulation;
mod status;
mod store;
mod types;

pub use copies::{CopiesService, CopyClient, CopyError, TreeHead, copies};
pub use error::{ProposeError, Proposed, ReadError, StartError, TransferError};
pub use group::{Group, Stores};
pub use jobs::runner::Runner;
pub use jobs::workers::{
    Attempt, Capacity, Ending, PoolOffer, ReadyJob, Reservation, Start, Stop, ToolOffer, Workers,
};
pub use members::admission::Newcomer;
pub use members::inquiry::{Dismissal, MovedCopy, moved_copy};
pub use members::introduction::Guard;
pub use members::local_node::{Introducer, LocalNode};
pub use members::membership::MembershipError;
pub use members::trust::Trust;
pub use network::PeerChannel;
pub use options::{PEER_MESSAGE_BYTES_MAX, RaftOptions};
pub use propose::clock::{CLOCKS_AGREE_MS, Clocks, SystemClocks, wall_clock_ms};
pub use read::Barrier;
pub use read::applied::{AppliedIndex, ApplyDemandGuard, Stopped};
pub use read::reads::Consistency;
pub use runtime::Instant;
pub use status::{GroupStatus, MemberStatus, Role};
pub use store::log::RaftLog;
pub use store::state::State;
pub use types::{Applied, EncodedProposal, TypeConfig};

#[cfg(test)]
mod tests;
