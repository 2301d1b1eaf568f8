//! A cluster on this machine: its directory, the settings of its nodes, and their processes.

pub mod check;
pub mod layout;
mod process;
pub mod python;
pub mod record;
pub mod settings;
pub mod spawn;
pub mod stop;
