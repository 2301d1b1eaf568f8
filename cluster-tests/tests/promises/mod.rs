//! What an upgrade keeps: the data of every release, and the programs and clusters of the previous one.

mod command_interface;
mod earlier;
mod mixed_releases;
mod node_interface;
mod recorded_programs;
mod recorded_releases;
