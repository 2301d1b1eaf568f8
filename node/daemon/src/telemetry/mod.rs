//! Logs (`log`), metrics (`metrics`) and traces (`trace`).
//!
//! None of them may contain secrets. Record names, sizes and digests, but never values, arguments, tokens or a worker's
//! environment variables.

pub(crate) mod access;
pub(crate) mod correlation;
mod help;
mod log;

mod metrics;
mod process;

pub mod trace;
pub(crate) mod warnings;

#[cfg(test)]
mod tests;

pub use self::log::init_log;
pub use self::metrics::{CERTIFICATE_DAYS, CONNECTIONS, HTTP_REQUESTS, Metrics};
pub use self::trace::{RequestSpan, init_traces};
