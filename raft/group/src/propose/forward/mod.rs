//! Sends commands and read requests from other nodes to the leader.

mod client;
mod details;
mod read_index;
mod server;

pub(crate) use client::Forwarder;
pub(crate) use read_index::ReadIndexes;
pub(crate) use server::ForwardService;
