//! The Raft group: openraft with our stores and our network.
//!
//! Only this crate uses openraft. [`Group`] is its interface: it proposes commands from any node, provides read
//! barriers and the status of the group, and serves the other nodes.
//!
//! | Module | Content |
//! |---|---|
//! | `copies` | Copies of snapshots and archived events for nodes that replace their data |
//! | `jobs` | The scheduler: chooses jobs, runs them on each node, and recovers those of a lost node |
//! | `members` | Changes the members, and transfers leadership |
//! | `group`, `options`, `status`, `error` | The interface, its settings and its errors |
//! | `server`, `network` | Messages from other nodes, and those that openraft sends to them |
//! | `failover` | Replaces a leader as soon as its process has died |
//! | `divergence` | Keeps this node's commits from a leader that has lost them |
//! | `disk`, `progress`, `link_probe` | Detect stalled disks, stalled commits, and links that drop large messages |
//! | `job_leader` | Carries the scheduler's requests to the leader |
//! | `barrier`, `read` | What a node checks before it answers a read from its own rows |
//! | `propose`, `clock` | The path of a command from a client to the log of the leader, and the time of the cluster |
//! | `store` | openraft's access to the Raft log, the state and the snapshots, and when old entries are deleted |
//! | `peers` | Addresses, identities and reports of the nodes, and the channels to them |
//! | `runtime`, `simulation`, `bugs` | Time, tasks and connections, real or simulated, and known bugs to find |
//! | `types` | The type parameters of openraft |

mod barrier;
mod bugs;
mod clock;
mod copies;
mod disk;
mod divergence;
mod error;
mod failover;
mod group;
mod job_leader;
mod jobs;
mod link_probe;
mod members;
mod network;
mod options;
mod peers;
mod progress;
mod propose;
mod read;
mod runtime;
mod server;
#[cfg(feature = "simulation")]
pub mod simulation;
mod status;
mod store;
mod types;

pub use barrier::Consistency;
pub use clock::{CLOCKS_AGREE_MS, Clocks, SystemClocks, wall_clock_ms};
pub use copies::{CopiesService, CopyClient, CopyError, TreeHead, copies};
pub use error::{ProposeError, Proposed, ReadError, StartError, TransferError};
pub use group::{Group, Stores};
pub use jobs::admission::{PoolState, ToolState, WaitReason, admit};
pub use jobs::runner::Runner;
pub use jobs::workers::{
    Attempt, Ending, PoolOffer, ReadyJob, Reservation, Start, Stop, ToolOffer, Workers,
};
pub use members::admission::Newcomer;
pub use members::inquiry::{Dismissal, MovedCopy, moved_copy};
pub use members::membership::MembershipError;
pub use members::replication::WriteProblem;
pub use options::{PEER_MESSAGE_BYTES_MAX, RaftOptions};
pub use peers::channels::PeerChannel;
pub use peers::introduction::Guard;
pub use peers::local_node::{Introducer, LocalNode, Trust};
pub use read::Barrier;
pub use read::applied::{AppliedIndex, ApplyDemandGuard, Stopped};
pub use runtime::Instant;
pub use status::{GroupStatus, MemberStatus, Role};
pub use store::job_usage::Held;
pub use store::job_watch::JobWatch;
pub use store::log::RaftLog;
pub use store::state::State;
pub use types::{Applied, EncodedProposal, TypeConfig};

#[cfg(test)]
mod tests;
