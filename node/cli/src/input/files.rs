//! Values and files that commands read. In all commands, `-` stands for standard input or standard output.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, fstat, tell};
use serde_json::Value as Json;
use snakepit_machine::json;
use snakepit_report::format::without_byte_order_mark;

use super::arguments;
use crate::{Error, Result, note};

/// The value of a command that creates or changes something.
#[derive(Debug, clap::Args)]
pub(crate) struct ValueArg {
    /// Value as JSON; anything else is stored as a string; - for standard input
    #[arg(
        allow_negative_numbers = true,
        required_unless_present = "file",
        conflicts_with = "file"
    )]
    value: Option<String>,
    /// Read the value from this file, as JSON if it parses, else as a string, else as bytes; - for standard input
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

impl ValueArg {
    /// The value, for a variable of this type.
    pub fn read(&self, type_name: Option<&str>) -> Result<Json> {
        let given = self.value.as_deref().unwrap_or_default();
        let bytes = match &self.file {
            Some(path) => read(path)?,
            None => argument(given)?,
        };
        let value = arguments::value(&bytes, type_name);
        if (self.file.is_some() || given == "-")
            && matches!(type_name, None | Some("any"))
            && value.is_string()
            && let Some((text, error)) = json_error(&bytes)
            && text.trim_start().starts_with(['{', '['])
        {
            note!(
                "warning: the value looks like JSON but does not parse, so it is stored as text: {error}\nhint: fix the file; JSON does not allow NaN, comments or single quotes"
            );
        }
        Ok(value)
    }
}

/// The text of a file and its first error, if it is text but not JSON.
fn json_error(bytes: &[u8]) -> Option<(&str, String)> {
    let text = without_byte_order_mark(std::str::from_utf8(bytes).ok()?);
    Some((text, json::read(text).err()?.to_string()))
}

/// The bytes of a value on the command line. A dash stands for standard input.
pub(crate) fn argument(text: &str) -> Result<Vec<u8>> {
    // Without a file or a pipe, there is nothing to read. Earlier releases always stored the dash.
    if text != "-" || !has_input() {
        return Ok(text.into());
    }
    // In `while read name value; do … done < rows`, a dash gets the other rows. In a pipe, this looks like any other text.
    let is_rest = tell(io::stdin()).ok().map(|offset| offset > 0);
    let bytes = read(Path::new("-"))?;
    if is_rest.unwrap_or_else(|| json_error(&bytes).is_some()) {
        note!(
            "warning: the value - stands for standard input, from which {} bytes were read\nhint: to store a dash, write '\"-\"'; `var set` and `program put` read `--file -` without this warning",
            bytes.len()
        );
    }
    Ok(bytes)
}

/// Whether standard input is a file or a pipe.
fn has_input() -> bool {
    fstat(io::stdin()).is_ok_and(|stat| {
        matches!(
            FileType::from_raw_mode(stat.st_mode),
            FileType::RegularFile | FileType::Fifo | FileType::Socket
        )
    })
}

/// Whether a path stands for standard input or standard output.
pub(crate) fn is_standard(path: &Path) -> bool {
    path == Path::new("-")
}

/// Read a file.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let result = match is_standard(path) {
        true => io::stdin().lock().read_to_end(&mut bytes),
        false => File::open(path).and_then(|mut file| file.read_to_end(&mut bytes)),
    };
    result.map_err(Error::file("read", path))?;
    Ok(bytes)
}
