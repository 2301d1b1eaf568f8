//! Makes Cargo run the check in `prerequisites` before it builds RocksDB.

use snakepit_prerequisites as _;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}
