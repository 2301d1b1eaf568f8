//! Tools, their calls, and the pools of workers that run them.

mod affinity;
mod appends;
mod atomic;
mod broken_pools;
mod examples;
mod idempotency;
mod lost_updates;
mod offers;
mod old_packages;
mod own_workers;
mod pools;
mod recycling;
mod registration;
mod storms;
mod streams;
mod workers;
