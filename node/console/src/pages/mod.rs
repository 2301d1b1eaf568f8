//! The pages that show something. None of them changes the cluster.

mod activity;
pub(crate) mod call;
pub(crate) mod calls;
pub(crate) mod home;
pub(crate) mod job;
pub(crate) mod jobs;
pub(crate) mod log;
pub(crate) mod nodes;
mod reads;
pub(crate) mod session;
pub(crate) mod tools;
pub(crate) mod values;
pub(crate) mod variable;

/// Maximum number of rows of a table.
const ROWS: u32 = 50;
