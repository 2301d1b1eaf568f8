//! openraft's access to the stored Raft log (`log`), the state machine (`state`) and its snapshots. `convert` translates
//! between the types of openraft and our own, which are the only ones on disk. `recovery` repairs the log at
//! startup, and `job_index` follows the rows of jobs.

pub(crate) mod convert;
pub(crate) mod job_index;
pub(crate) mod job_usage;
pub(crate) mod job_watch;
pub(crate) mod log;
pub(crate) mod log_size;
pub(crate) mod purge;
pub(crate) mod recovery;
pub(crate) mod snapshot_parts;
pub(crate) mod state;

use crate::runtime::StateBackend;
use crate::types::TypeConfig;

/// openraft's handle, with our state machine.
pub(crate) type Raft = openraft::Raft<TypeConfig, state::State<StateBackend>>;
