//! Watches on variables, [`jobs`] and [`drafts`]. Each watch ([`follow`]) first catches up from the event log, and then receives
//! new changes from the [`hub`], which reads each event once for all watches.

mod change;
mod drafts;
mod follow;
mod hub;
mod jobs;
mod resume;
mod values;

pub(crate) use follow::watch;
pub(super) use hub::Hub;
