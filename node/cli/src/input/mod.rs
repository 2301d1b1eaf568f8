//! What a command gets: its arguments, files, the login, and signals.

mod arguments;
mod cluster_dir;
pub(crate) mod files;
mod globals;
pub(crate) mod login;
mod moment;
pub(crate) mod parsing;
pub(crate) mod signals;

pub(crate) use self::arguments::{BlameOptions, duration, millis, pair, value};
pub(crate) use self::cluster_dir::ClusterDir;
pub(crate) use self::globals::{ConsistencyArg, Globals};
pub(crate) use self::moment::{MomentArg, time_ms};
