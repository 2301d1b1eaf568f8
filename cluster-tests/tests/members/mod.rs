//! Nodes that join, leave, catch up and restart.

mod changes;
mod handover;
mod joins;
mod restarts_under_calls;
mod restarts_with_failures;
mod self_forming;
mod snapshots;
