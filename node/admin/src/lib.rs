//! Administers any cluster through the client: the status and the changes of its members, its pools, and its tokens.
//! Also checks an installation, and replays recorded calls.

pub mod capacity;
pub mod change;
mod connect;
pub mod doctor;
pub mod members;
pub mod overlaps;
pub mod pools;
pub mod problems;
pub mod releases;
pub mod replay;
pub mod status;
pub mod tokens;
pub mod uploads;
pub mod wait;

pub use connect::Connect;
