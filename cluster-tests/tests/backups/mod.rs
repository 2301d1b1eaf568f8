//! Backups, and clusters that begin with their data.

mod creating;
mod restoring;
mod two_histories;
