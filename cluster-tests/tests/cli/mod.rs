//! The `snakepit` command, as people and scripts use it.

mod generated_adapters;
mod job_commands;
mod local_cluster;
mod operating;
mod scripting;
mod tool_commands;
mod unreachable_nodes;
mod variable_commands;
