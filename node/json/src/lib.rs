//! Validates and converts tool arguments and results as plain JSON, for MCP and the HTTP API.
//!
//! Both arguments and schemas are untrusted. This crate therefore works on JSON text instead of parsed trees, and
//! bounds the time and memory of every schema check.

pub mod arguments;
pub mod array;
pub mod blocks;
pub mod canonical;
pub mod checkers;
mod digits;
pub mod form;
mod markers;
#[cfg(test)]
pub mod random_tests;
pub mod results;
pub mod schema;
pub mod text;

/// The metadata key that tells a worker that the caller of a call or job reads plain JSON. Digests never include it.
pub const READS_JSON: &str = "snakepit_reads_json";
