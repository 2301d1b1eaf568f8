//! Watches of variables and [`jobs`]. Each watch ([`follow`]) first sends the changes that are already in the event log. The hub
//! ([`hub`]) reads each new event once for all watches of the node.

mod change;
mod follow;
mod hub;
mod jobs;
mod values;

pub(crate) use follow::watch;
pub(super) use hub::Hub;
