//! The daemon that runs on each node. Its modules are layers, listed from the top; each imports only those below it.
//!
//! - `run`: startup and shutdown
//! - `web`: the HTTP API, MCP and the console
//! - `ops`: health checks and the metrics endpoint
//! - `services`: request handlers, shared by all protocols
//! - `calls`: accepts tool calls, and decides whether each runs directly or as a job
//! - `runner`: runs job attempts, and decides their retries
//! - `transactions`: optimistic concurrency control for atomic tools
//! - `dispatch`: gets a call to a local or remote worker, and journals it
//! - `tools`: the tool catalog, placement, pools and releases
//! - `jobs`: submits, reads, waits for and cancels jobs
//! - `retention`: segments, continuous backup, and dropping old history
//! - `gate`: authentication and authorization
//! - `replica`: proposes commands and reads rows
//! - `messages`: converts between client messages and commands or rows
//! - `request`: a request's sender, permissions and deadline
//! - `peers`: requests to other nodes, and their load
//! - `listen`: sockets, TLS and connection limits
//! - `telemetry`: logs, metrics and traces
//! - `system`: hardware labels, the open-file limit and signals
//! - `quota`: shares a limit fairly between users
//! - `failure`: errors, and their gRPC statuses
//! - `tasks`: spawns tasks
//! - `locks`: mutexes that ignore poisoning

mod calls;
mod dispatch;
mod failure;
mod gate;
mod jobs;
mod listen;
mod locks;
mod messages;
mod ops;
mod peers;
mod quota;
#[cfg(test)]
#[path = "../../json/src/random_tests.rs"]
mod random_tests;
mod replica;
mod request;
mod retention;
pub mod run;
mod runner;
mod services;
mod system;
mod tasks;
mod telemetry;
mod tools;
mod transactions;
pub mod web;
