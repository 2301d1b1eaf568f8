//! A cluster on this machine: its directory, the settings of its nodes, and their processes.

pub mod check;
pub mod inherit;
mod layout;
mod process;
pub mod project;
pub mod python;
mod record;
pub mod settings;
pub mod sources;
pub mod spawn;
pub mod stop;

pub use layout::Layout;
pub use record::{
    ADAPTER, BASE_PORT, NODES, NodeRecord, POOL, PoolSpec, RaftSpec, Record, check_ports,
    is_starting, lock,
};
