//! What a command gets: its arguments, files, the login, and signals.

pub(crate) mod arguments;
pub(crate) mod cluster_dir;
pub(crate) mod files;
pub(crate) mod globals;
pub(crate) mod login;
pub(crate) mod moment;
pub(crate) mod parsing;
pub(crate) mod signals;
