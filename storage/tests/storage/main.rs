//! The stores, on real disks and in memory. One program has all tests, so that RocksDB is linked once.

mod archive;
mod at_once;
mod cached_rows;
mod commits;
mod deleting;
mod dropping;
mod identity;
mod job_costs;
mod job_index;
mod jobs;
mod kill;
mod lists;
mod losses;
mod mistakes;
mod pins;
mod reading;
mod restore;
mod stores;
mod suite;
