//! The arguments and results of tools as plain JSON, for MCP and the HTTP API.

pub mod arguments;
pub mod array;
pub mod blocks;
pub mod canonical;
pub mod checkers;
mod digits;
mod markers;
#[cfg(test)]
pub mod random_tests;
pub mod results;
pub mod schema;
pub mod text;

/// The key in the metadata of a call or job that tells its worker that the caller reads plain JSON. It is in no digest.
pub const READS_JSON: &str = "snakepit_reads_json";
