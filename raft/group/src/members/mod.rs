//! Who belongs to the group and who leads it.
//!
//! | Module | Content |
//! |---|---|
//! | `addresses`, `announce` | Where the nodes are, also if they move |
//! | `local_node`, `introduction`, `refusals` | Which nodes and data directories may take part |
//! | `admission`, `change`, `next_step`, `membership` | How the members change |
//! | `inquiry` | Whether this node may run, or stop |
//! | `leadership`, `transfer`, `failover` | The leader, and how another one takes over |
//! | `reports`, `stalled` | What members tell the leader, and members that accept no entries |
//! | `recovery`, `trust` | Repairs when a node starts, and whether its data is right |

pub(crate) mod addresses;
pub(crate) mod admission;
pub(crate) mod announce;
pub(crate) mod change;
pub(crate) mod failover;
pub(crate) mod inquiry;
pub(crate) mod introduction;
pub(crate) mod leadership;
pub(crate) mod local_node;
pub(crate) mod membership;
mod next_step;
pub(crate) mod recovery;
pub(crate) mod refusals;
pub(crate) mod reports;
pub(crate) mod stalled;
pub(crate) mod transfer;
pub(crate) mod trust;
