//! Three nodes over real loopback connections, with stores on disk.

mod cluster;
mod divergence;
mod failover;
mod faults;
mod job_workers;
mod jobs;
mod life;
mod limits;
mod members;
mod openraft_suite;
mod outages;
mod proxy;
mod reads;
mod snapshots;
