//! The client, with fake nodes.

mod failover;
mod fake;
mod never_begun;
mod stream;
mod watch;
