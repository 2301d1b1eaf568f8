//! Connections of workers, and of external processes that offer tools.

pub(crate) mod connection;
pub(crate) mod credentials;
pub(crate) mod frames;
pub(crate) mod messages;
pub(crate) mod offer;
pub(crate) mod outgoing;
pub(crate) mod registration;
pub(crate) mod socket;
pub(crate) mod worker_endpoint;
