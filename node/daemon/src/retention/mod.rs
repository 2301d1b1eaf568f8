//! Retention.

mod archive;
mod backup;
mod bases;
mod capacity;
mod dropping;
mod uploads;

pub(crate) use self::archive::{Archive, ArchiveRepair};
pub(crate) use self::backup::BackupReports;
pub(crate) use self::capacity::Capacity;
pub(crate) use self::dropping::Dropper;
pub(crate) use self::uploads::Uploads;
