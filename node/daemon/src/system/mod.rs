//! What the node asks the operating system.

pub(crate) mod hardware;
pub(crate) mod open_files;
pub(crate) mod signals;
