//! The arguments and results of tools as plain JSON, for MCP and the HTTP API.

pub(crate) mod arguments;
pub(crate) mod array;
pub(crate) mod blocks;
pub(crate) mod canonical;
pub(crate) mod checkers;
mod digits;
mod markers;
#[cfg(test)]
pub(crate) mod random_tests;
pub(crate) mod results;
pub(crate) mod schema;
pub(crate) mod text;

/// The key in the metadata of a call or job that tells its worker that the caller reads plain JSON. It is in no digest.
pub(crate) const READS_JSON: &str = "snakepit_reads_json";
