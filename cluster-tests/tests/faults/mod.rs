//! Processes, disks, clocks and networks that fail, and clients that overload a node.

mod clocks;
mod crashes;
mod cron;
mod disks;
mod failover;
mod floods;
mod health;
mod lost_files;
mod partitions;
mod quorum;
