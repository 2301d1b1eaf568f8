//! What a command gets: its arguments, files, the login, and signals.

mod arguments;
pub(crate) mod assignments;
pub(crate) mod files;
mod globals;
pub(crate) mod login;
mod moment;
mod parameters;
pub(crate) mod parsing;
mod removal;
pub(crate) mod signals;
mod unused_flags;

pub(crate) use snakepit_report::times::{Time, period};

pub(crate) use self::arguments::{duration, millis, or_unlimited, pair, value};
pub(crate) use self::globals::{ConsistencyArg, Globals};
pub(crate) use self::moment::{MomentArg, start_time_ms, time_ms};
pub(crate) use self::parameters::Parameters;
pub(crate) use self::removal::RemovalArgs;
