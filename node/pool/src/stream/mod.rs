//! Connections of workers, and of external processes that offer tools.

mod appends;
pub(crate) mod endpoints;
pub(crate) mod messages;
pub(crate) mod outgoing;
pub(crate) mod registration;
pub(crate) mod socket;
