//! Backups, and clusters that begin with their data.

mod continuous;
mod creating;
mod dropping;
mod restoring;
mod runbooks;
mod two_histories;
