//! The event log: what it records, and how it is kept and verified.

mod agreement;
mod archive;
mod evidence;
mod idle;
mod journal;
mod lagging;
mod recorded_calls;
mod recorded_reads;
mod replay;
mod self_checks;
