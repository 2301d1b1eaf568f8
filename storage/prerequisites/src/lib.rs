//! This crate consists of its build script, which names the system packages that RocksDB needs if they are missing.
//!
//! The check must run before the build script of RocksDB fails with a message that names no package. Cargo first runs
//! the steps on which most others depend. As a dependency of the build script of the storage, this one comes first.
