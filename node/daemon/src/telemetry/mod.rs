//! Log records on standard error, metrics and spans.
//!
//! None of them may contain secrets. Record names, sizes and digests, but never values, arguments, tokens or the
//! environment variables of a worker.

pub(crate) mod correlation;
mod help;
mod log;
pub(crate) mod lost_updates;
mod metrics;
mod process;
pub(crate) mod shared_options;
pub mod trace;

#[cfg(test)]
mod tests;

pub use self::log::init_log;
pub use self::metrics::{CERTIFICATE_DAYS, CONNECTIONS, HTTP_REQUESTS, Metrics};
pub use self::trace::{RequestSpan, init_traces};
