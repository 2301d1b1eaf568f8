//! Steps that several commands share, and that need their [`Context`](crate::Context).

pub(crate) mod blame;
pub(crate) mod bulk;
pub(crate) mod job_search;
pub(crate) mod local_cluster;
pub(crate) mod missing_session;
mod reads;
pub(crate) mod removed_history;
pub(crate) mod rollout;
pub(crate) mod tool_results;
pub(crate) mod user_filter;
pub(crate) mod worker_output;
