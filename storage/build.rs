//! Makes Cargo run the check in `prerequisites` before it builds RocksDB.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}
