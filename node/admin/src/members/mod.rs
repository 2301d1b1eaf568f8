//! Begins clusters, and adds and removes members. Also starts and stops those nodes that run on this machine.

mod add;
mod drain;
mod from;
mod join;
mod remove;
mod replace;
mod up;

use std::time::Duration;

use snakepit_report::Notes;

pub use self::join::NewNode;
pub use self::up::ClusterOptions;
use crate::Connect;

/// What all changes of the members need.
pub struct Members<'a> {
    /// Creates the clients.
    pub connect: &'a dyn Connect,
    /// Maximum time to wait for nodes.
    pub wait: Duration,
    /// Gets the warnings and the progress.
    pub notes: Notes,
}
