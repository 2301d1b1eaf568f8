//! The last backup. Clients copy the events, and then record it in the log.

use snakepit_machine::{BackupRow, RowsExt as _};

use crate::failure::invalid_data;
use crate::replica::Replica;

impl Replica {
    /// The last backup. All fields are 0 if there is none, or if the rows cannot be read: a damaged node must still give
    /// its status.
    pub(crate) async fn last_backup(&self) -> BackupRow {
        let read = self.read_blocking(|state| state.rows().backup().map_err(invalid_data));
        read.await.ok().flatten().unwrap_or_default()
    }
}
