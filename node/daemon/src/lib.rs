//! The daemon of a node: its settings, its services, and how it starts and stops.

mod api;
pub mod config;
mod event_stream;
mod failure;
mod gate;
mod health;
mod http;
mod json;
pub mod listen;
mod locks;
mod mcp;
mod messages;
mod peers;
#[cfg(test)]
#[path = "config/reference_tests.rs"]
mod references;
mod releases;
mod replica;
mod router;
pub mod run;
mod services;
mod shares;
pub mod subject_keys;
mod system;
mod telemetry;
pub mod web;
mod web_client;

pub use releases::{STRICT_ROLLOUT, rollout_warnings};
pub use router::parse_pool;
pub use system::user;
