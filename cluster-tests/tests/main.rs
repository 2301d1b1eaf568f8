//! Tests with clusters of real processes. Each folder has one subject, and each file one topic.

#![allow(missing_docs, clippy::print_stdout)]

mod access;
mod backups;
mod cli;
mod faults;
mod life;
mod log;
mod members;
mod nodes;
mod promises;
mod sessions;
mod tools;
