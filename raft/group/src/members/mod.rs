//! Changes who belongs to the group and who leads it.
//!
//! | Module | Content |
//! |---|---|
//! | `admission`, `change`, `next_step`, `membership` | How the members change |
//! | `announce` | Records the new addresses of a node that has moved |
//! | `inquiry` | Whether this node may run, or stop |
//! | `health`, `replication` | Give up leadership if this node's disk or links don't work |
//! | `transfer` | Transfers leadership |

pub(crate) mod admission;
pub(crate) mod announce;
pub(crate) mod change;
mod health;
pub(crate) mod inquiry;
pub(crate) mod membership;
mod next_step;
pub(crate) mod replication;
pub(crate) mod transfer;
