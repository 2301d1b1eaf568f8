//! Tools for tests with clusters of real processes: fault injection, load, and checks of histories.
//!
//! [`Cluster`] runs nodes on its own loopback address. When it is dropped, it ends them and all processes that they
//! started. [`Load`] sends requests from several clients and records the responses. [`history`] checks whether these
//! responses are strictly serializable. Tests use only the public interfaces of running nodes, not their files.
//!
//! [`command`] runs the `snakepit` command. In a [`Sandbox`], this command starts the cluster itself.

// Failed tests print logs, and the seeds that repeat a run.
#![allow(clippy::print_stdout)]

pub mod audit;
pub mod callers;
pub mod calls;
pub mod cluster;
pub mod collector;
pub mod command;
pub mod deadline;
pub mod faults;
pub mod history;
pub mod interface;
pub mod isolated;
pub mod load;
pub mod network;
pub mod node;
pub mod ports;
pub mod processes;
pub mod programs;
pub mod raw;
mod sandbox;
pub mod seed;
pub mod settings;
pub mod signing;
mod skip;
pub mod tools;
pub mod users;

pub use cluster::Cluster;
pub use deadline::{eventually, within};
pub use load::Load;
pub use sandbox::Sandbox;
pub use settings::Spec;
pub use skip::skip;
