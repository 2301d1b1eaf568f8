//! Administers any cluster through the client: the status and the changes of its members, its pools, and its tokens.

pub mod change;
pub mod overlaps;
pub mod pools;
pub mod problems;
pub mod status;
pub mod tokens;
pub mod wait;
