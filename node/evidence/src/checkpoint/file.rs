//! Reads the checkpoints and keys that a user names.

use std::path::Path;

use snakepit_report::{Error, Result, failed};

use super::{Checkpoint, NoteError, VerifyingKey};

/// Read a checkpoint that one of the `keys` has signed. Each is the text of a public key, or the path of a file with it.
pub fn read_checkpoint(path: &Path, keys: &[String]) -> Result<Checkpoint> {
    let keys = keys.iter().map(|key| verifying_key(key));
    let keys = keys.collect::<Result<Vec<_>>>()?;
    let note = read_note(path)?;
    let mut results = keys.iter().map(|key| Checkpoint::open(&note, key));
    let result = results.find(|result| *result != Err(NoteError::Unsigned));
    result.unwrap_or(Err(NoteError::Unsigned)).map_err(|error| {
        failed!("{}: {error}", path.display())
            .hint("get the checkpoint and the key from a source that you trust")
    })
}

/// Read a checkpoint file, and restore the line endings of a signed note. PowerShell writes CRLF, and `jq -r` adds a line.
pub(crate) fn read_note(path: &Path) -> Result<String> {
    let text = snakepit_proto::text::read(path).map_err(Error::file("read", path))?;
    Ok(text.trim_ascii_end().replace("\r\n", "\n") + "\n")
}

fn verifying_key(argument: &str) -> Result<VerifyingKey> {
    let path = Path::new(argument);
    let text = match path.exists() {
        true => snakepit_proto::text::read(path).map_err(Error::file("read", path))?,
        false => argument.to_owned(),
    };
    VerifyingKey::parse(text.trim()).map_err(|error| {
        Error::usage(format!(
            "{text}: {error}; hint: use the key that `snakepit log checkpoint -o json` prints"
        ))
    })
}
