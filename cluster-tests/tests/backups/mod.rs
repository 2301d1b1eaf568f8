//! Backups, and clusters that begin with their data.

mod continuous;
mod creating;
mod restoring;
mod two_histories;
