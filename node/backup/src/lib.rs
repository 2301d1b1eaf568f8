//! Makes, checks and restores backups, and keeps copies of keys. `snakepit_storage` has their formats.

mod events;
mod key_copies;
mod keys;
mod make;
pub mod restore;
mod source;

use std::path::Path;

use snakepit_config::{Flags, Settings, environment};
use snakepit_report::{Error, Result};

pub use events::Copied;
pub use make::BackupPlan;

/// Load the settings of a node in the same way as the node: from a file, if there is one, and from the environment.
pub fn load_settings(path: Option<&Path>) -> Result<Settings> {
    let flags = Flags {
        config: path.map(Path::to_owned),
        ..Flags::default()
    };
    Settings::load(&flags, environment()).map_err(Error::usage)
}
