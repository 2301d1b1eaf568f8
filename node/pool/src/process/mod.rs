//! Worker processes: start, output, end and cleanup.

pub(crate) mod descendants;
pub(crate) mod env_file;
pub(crate) mod guard;
pub(crate) mod orphans;
pub(crate) mod output;
mod output_log;
pub(crate) mod spawn;
pub(crate) mod worker_process;
pub(crate) mod zygote;
