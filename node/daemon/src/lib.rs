//! The daemon of a node: its settings, its services, and how it starts and stops.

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
mod telemetry;
mod tools;
mod transactions;
pub mod web;
