//! The path of a command from a client to the log of the leader. It first waits in the `queue`. On the leader,
//! `proposer` writes it to the log, with the cluster's time. Other nodes send it to the leader (`forward`).

pub(crate) mod eager_claim;
pub(crate) mod expiry;
pub(crate) mod forward;
mod pacing;
pub(crate) mod proposer;
pub(crate) mod queue;
