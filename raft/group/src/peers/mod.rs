//! What this node knows about the other nodes, and how it reaches them.
//!
//! | Module | Content |
//! |---|---|
//! | `addresses`, `channels` | Where the nodes are, even if they move, and the connections to them |
//! | `local_node`, `introduction` | Which nodes and data directories may take part, and whether this one can be trusted |
//! | `leadership` | The current leader and members |
//! | `reports` | What members tell the leader |

pub(crate) mod addresses;
pub(crate) mod channels;
pub(crate) mod introduction;
pub(crate) mod leadership;
pub(crate) mod links;
pub(crate) mod local_node;
pub(crate) mod reports;
