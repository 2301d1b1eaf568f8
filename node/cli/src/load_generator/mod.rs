//! The load generator of `snakepit bench`. It does not depend on the measured system, so the etcd benchmark uses it too
//! (`node/cli/examples/etcd_bench.rs`).

mod caller;
mod load;
mod outage;

pub use caller::{Connections, RepeatedCall};
pub use load::{Operation, Row, Tally, Timing, run_load};
pub use outage::{Outage, measure_outage, median};

/// Default number of threads for a number of clients: at most one per client and one per processor. A single client is
/// slower when its requests and responses change threads.
pub fn threads(clients: usize) -> usize {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    clients.clamp(1, processors)
}
