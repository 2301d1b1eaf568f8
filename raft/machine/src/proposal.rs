//! The content of Raft log entries: commands, and the values that the leader adds.

use serde::{Deserialize, Serialize};

use crate::{Body, Limits, Origin, Stamp};

/// The content of a Raft log entry: commands, and the values that the leader adds.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    /// The cluster's time, milliseconds since 1970.
    pub time_ms: u64,
    /// Version of the state machine that decides the commands.
    pub version: u32,
    /// Limits that apply to the commands.
    pub limits: Limits,
    /// The commands, decided in this order.
    pub commands: Vec<Command>,
}

impl Proposal {
    /// The values that all its commands share.
    pub fn stamp(&self) -> Stamp<'_> {
        Stamp {
            time_ms: self.time_ms,
            version: self.version,
            limits: &self.limits,
        }
    }
}

/// One request, with everything that its decision depends on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// Who sent the request, and through which tool call.
    pub origin: Origin,
    /// The requested change.
    pub body: Body,
}

impl Command {
    /// A command that a node sends on its own behalf, with no request id, caller or call.
    pub fn from_node(node: u64, body: Body) -> Self {
        let origin = Origin {
            node,
            ..Origin::default()
        };
        Self { origin, body }
    }
}
