//! Simulated faults of one machine: its clock, disk, power and connections. The library `faults.c`, which is preloaded
//! into the node, causes them.

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::network::PORTS_PER_NODE;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/faults.c");
/// Number of fields in the file that the library reads, `struct faults`.
const FIELDS: u64 = 8;

/// The faults of one node.
#[derive(Debug)]
pub struct Faults {
    library: PathBuf,
    fields: File,
    fields_path: PathBuf,
    synced: PathBuf,
}

impl Faults {
    /// Create a machine without faults. Compiles the library in the folder `root` if necessary.
    ///
    /// # Panics
    ///
    /// If the library cannot be compiled, or the folders cannot be written.
    pub fn new(root: &Path, dir: &Path) -> Self {
        let library = root.join("faults.so");
        if !library.exists() {
            let compiled = Command::new("cc")
                .args(["-shared", "-fPIC", "-O1", "-o"])
                .args([&library, Path::new(SOURCE)])
                .status();
            assert!(compiled.expect("cc can be run").success());
        }
        let fields_path = dir.join("faults");
        let fields = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(&fields_path);
        let fields = fields.expect("the folder for temporary files can be written");
        fields.set_len(8 * FIELDS).expect("it can grow");
        Self {
            library,
            fields,
            fields_path,
            synced: dir.join("synced"),
        }
    }

    /// Route connections to other nodes through the [`Network`](crate::network::Network).
    pub(crate) fn use_network(&self, id: u64) {
        self.set(5, (PORTS_PER_NODE * id).to_ne_bytes());
    }

    /// Preload the library into a program.
    pub fn load_into(&self, command: &mut Command) {
        command
            .env("LD_PRELOAD", &self.library)
            .env("SNAKEPIT_FAULTS", &self.fields_path)
            .env("SNAKEPIT_SYNCED", &self.synced);
    }

    fn set(&self, field: u64, value: [u8; 8]) {
        let written = self.fields.write_all_at(&value, 8 * field);
        written.expect("the folder for temporary files can be written");
    }

    /// Set the wall clock ahead of the real time by some seconds, or behind it if negative.
    pub fn clock_ahead_s(&self, seconds: i64) {
        self.set(0, (1_000 * seconds).to_ne_bytes());
    }

    /// Make each sync of a file take longer.
    pub fn sync_takes_ms(&self, ms: u64) {
        self.set(1, ms.to_ne_bytes());
    }

    /// Block each sync of a file, or let them continue.
    pub fn syncs_hang(&self, hang: bool) {
        self.set(6, u64::from(hang).to_ne_bytes());
    }

    /// Block each write to a file, as a frozen volume does, or let them continue.
    pub fn writes_hang(&self, hang: bool) {
        self.set(7, u64::from(hang).to_ne_bytes());
    }

    /// Make each sync of a file fail.
    pub fn syncs_fail(&self, fail: bool) {
        self.set(2, u64::from(fail).to_ne_bytes());
    }

    /// Make each write to a file fail, as on a full disk.
    pub fn writes_fail(&self, fail: bool) {
        self.set(3, u64::from(fail).to_ne_bytes());
    }

    /// Set the free space that the disk reports; 0 for the real value.
    pub fn free_bytes(&self, bytes: u64) {
        self.set(4, bytes.to_ne_bytes());
    }

    /// Count a file that the test has written as synced, so that it survives a power cut.
    pub fn record_synced(&self, path: &Path) {
        let file = fs::metadata(path).expect("the file exists");
        let record = [file.ino(), file.len()].map(u64::to_ne_bytes).concat();
        let records = File::options().create(true).append(true).open(&self.synced);
        let written =
            records.and_then(|mut records| std::io::Write::write_all(&mut records, &record));
        written.expect("the folder for temporary files can be written");
    }

    /// Simulate a power cut: remove all data that a killed node had not synced from its files.
    pub(crate) fn lose_unsynced(&self, data: &Path) {
        let records = fs::read(&self.synced).unwrap_or_default();
        let number = |bytes: &[u8]| u64::from_ne_bytes(bytes.try_into().expect("8 bytes"));
        let (records, _) = records.as_chunks::<16>();
        let synced: HashMap<u64, u64> = records
            .iter()
            .map(|record| (number(&record[..8]), number(&record[8..])))
            .collect();
        truncate(data, &synced).expect("the files of a node that was killed can be changed");
    }
}

/// Truncate all files in a folder to their synced size, by inode.
fn truncate(dir: &Path, synced: &HashMap<u64, u64>) -> std::io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let metadata = fs::symlink_metadata(&path)?;
        if metadata.is_dir() {
            truncate(&path, synced)?;
        } else if metadata.is_file() {
            match synced.get(&metadata.ino()) {
                Some(bytes) if *bytes < metadata.len() => {
                    File::options().write(true).open(&path)?.set_len(*bytes)?;
                }
                Some(_) => {}
                // This file was never synced. Hard links in snapshots have the inode of the original file.
                None if metadata.len() > 0 => fs::remove_file(&path)?,
                None => {}
            }
        }
    }
    Ok(())
}
