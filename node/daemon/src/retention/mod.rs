//! Manages where history is kept: in the store, in local segment files, or in the archive at `archive.url`. A node only
//! drops an event after reading it back from the archive.
//!
//! | Module | Purpose |
//! |---|---|
//! | `archive` | Moves old events to local segment files |
//! | `uploads` | Continuously backs up events to `archive.url` |
//! | `bases` | Adds copies of the state to that backup |
//! | `dropping` | Drops local events that the archive has |
//! | `backup` | Tracks the latest backups of events and keys |
//! | `checkpoints` | Saves signed checkpoints |
//! | `capacity` | Measures disk usage and the distance to limits |

mod archive;
mod backup;
mod bases;
mod capacity;
mod checkpoints;
mod dropping;
mod uploads;

pub(crate) use self::archive::Archive;
pub(crate) use self::backup::BackupReports;
pub(crate) use self::capacity::Capacity;
pub(crate) use self::checkpoints::save_checkpoints;
pub(crate) use self::dropping::HistoryPruner;
pub(crate) use self::uploads::Uploads;
