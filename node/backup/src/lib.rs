//! Makes, checks and restores backups, and keeps copies of keys. `snakepit_storage` has their formats.

mod events;
mod key_copies;
mod keys;
mod make;
pub mod restore;
mod source;

pub use events::Copied;
pub use make::back_up;
