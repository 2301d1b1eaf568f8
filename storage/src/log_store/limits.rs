//! Limits of the Raft log.

/// Size of the queued payloads at which callers have to wait, in bytes.
pub const QUEUE_BYTES_MAX: usize = 256 << 20;
/// Number of queued writes at which callers have to wait.
pub const QUEUE_WRITES_MAX: usize = 65_536;
/// Bytes after which a batch is complete, so that the time of a flush does not grow with the queue.
pub const BATCH_BYTES_MAX: usize = 16 << 20;
/// Bytes of flushed entries that stay in memory for replication and for applying. More would not help, because an
/// entry is used soon or not at all. Memory that is reused quickly also stays mapped, and partly in the processor's
/// cache.
pub const TAIL_BYTES_MAX: usize = 16 << 20;
/// The same for a log without writes.
pub(super) const IDLE_TAIL_BYTES_MAX: usize = 1 << 20;
/// Memory that an entry uses besides its payload, in bytes; a high estimate.
pub const ENTRY_OVERHEAD_BYTES: usize = 96;
/// Maximum number of entries that are deleted one by one. A longer range is deleted with one range tombstone.
pub const DELETE_ONE_BY_ONE_MAX: u64 = 64;
