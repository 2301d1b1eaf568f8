//! Worker processes: start, output, end and cleanup.

pub(crate) mod descendants;
mod env_file;
pub(crate) mod guard;
pub(crate) mod orphans;
mod out_of_memory;
pub(crate) mod output;
mod output_log;
pub(crate) mod spawn;
pub(crate) mod start;
pub(crate) mod worker_process;
pub(crate) mod zygote;
