//! Programs keep working, and data keeps opening, in all later releases.

mod command_interface;
mod machine_versions;
mod mixed_releases;
mod node_interface;
mod recorded_releases;
