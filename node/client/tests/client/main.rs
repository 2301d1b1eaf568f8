//! The client, with fake nodes.

mod connection_strings;
mod failover;
mod fake;
mod never_begun;
mod stream;
mod watch;
mod wording;
