//! The node's dealings with the operating system: hardware detection, the open-file limit, and signals.

pub(crate) mod hardware;
pub(crate) mod open_files;
pub(crate) mod signals;
