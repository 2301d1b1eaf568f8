//! The `snakepit` command.

mod init;

use std::process::ExitCode;

/// RocksDB uses this allocator too. Threads constantly free memory that other threads allocated, and RocksDB frees the
/// memory of several seconds at once. With the system's allocator, this takes a sixth of the time of a write.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    match std::process::id() {
        1 => init::run(),
        _ => snakepit_cli::main(),
    }
}
