//! The current generation of the state. A snapshot is installed as a new generation next to the old one. Then one
//! small file is replaced, so that exactly one generation is current, even after a crash.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use snakepit_proto::files::file_error;

use crate::error::{CodecError, damaged};
use crate::identity::{make_dir, read_if_exists, write_json};

const FORMAT_VERSION: u32 = 1;

/// The content of `current.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Generation {
    format_version: u32,
    /// Number of the generation on this node.
    pub number: u64,
    /// Id of the snapshot that it was created from, if any.
    pub snapshot: Option<String>,
    /// Number of the last generation that was replaced because it was wrong. It is kept for analysis until the next
    /// one.
    #[serde(default)]
    pub set_aside: Option<u64>,
}

impl Generation {
    /// The next generation, created from a snapshot.
    pub(crate) fn next(&self, snapshot: &str) -> Self {
        Self {
            format_version: FORMAT_VERSION,
            number: self.number + 1,
            snapshot: Some(snapshot.to_owned()),
            set_aside: self.set_aside,
        }
    }

    pub(crate) fn path(&self, state: &Path) -> PathBuf {
        folder(state, self.number)
    }

    /// Read the current generation, or create the first one. Deletes the others.
    pub(crate) fn open(state: &Path) -> io::Result<Self> {
        make_dir(state)?;
        let generation = match Self::read(state)? {
            Some(generation) => generation,
            None => {
                let first = Self {
                    format_version: FORMAT_VERSION,
                    number: 1,
                    snapshot: None,
                    set_aside: None,
                };
                make_dir(&first.path(state))?;
                first.make_current(state)?;
                first
            }
        };
        generation.remove_others(state)?;
        Ok(generation)
    }

    /// Read the current generation, if there is one.
    pub(crate) fn read(state: &Path) -> io::Result<Option<Self>> {
        let path = current(state);
        let Some(bytes) = read_if_exists(&path)? else {
            return Ok(None);
        };
        let generation: Self = serde_json::from_slice(&bytes)
            .map_err(|error| damaged(format_args!("{} is damaged: {error}", path.display())))?;
        if generation.format_version != FORMAT_VERSION {
            let (what, version) = (path.display().to_string(), generation.format_version);
            return Err(CodecError::unknown_version(what, version, FORMAT_VERSION).into());
        }
        if !generation.path(state).is_dir() {
            return Err(damaged(format_args!(
                "the generation in {} does not exist",
                path.display()
            )));
        }
        Ok(Some(generation))
    }

    /// Make it the current generation, durably.
    pub(crate) fn make_current(&self, state: &Path) -> io::Result<()> {
        write_json(&current(state), self)
    }

    /// Delete all other generations, except the one that is set aside.
    pub(crate) fn remove_others(&self, state: &Path) -> io::Result<()> {
        let retained =
            [Some(self.number), self.set_aside].map(|number| Some(folder(state, number?)));
        for entry in fs::read_dir(state).map_err(file_error("list", state))? {
            let path = entry?.path();
            if path.is_dir() && !retained.contains(&Some(path.clone())) {
                fs::remove_dir_all(&path).map_err(file_error("remove", &path))?;
            }
        }
        Ok(())
    }
}

fn folder(state: &Path, number: u64) -> PathBuf {
    state.join(format!("{number:08}"))
}

fn current(state: &Path) -> PathBuf {
    state.join("current.json")
}
