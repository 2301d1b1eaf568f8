//! Values and files that commands read. In all commands, `-` stands for standard input or standard output.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, fstat, tell};
use serde_json::Value as Json;
use snakepit_machine::json;
use snakepit_proto::text;

use super::arguments;
use crate::output::warn;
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
        match type_name {
            None | Some("any") if self.file.is_some() || given == "-" => {
                if let Some(warning) = untyped_warning(&bytes, self.file.as_deref()) {
                    warn(&Error::failed(warning));
                }
            }
            Some("string" | "choice" | "module") if !value.is_string() => {
                let path = self.file.as_deref().unwrap_or(Path::new(given));
                text::read_from(&*bytes).map_err(Error::file("read", path))?;
            }
            _ => {}
        }
        Ok(value)
    }
}

/// The first error in a file, if it is text but not JSON.
fn json_error(bytes: &[u8]) -> Option<String> {
    Some(json::read(&arguments::as_text(bytes)?).err()?.to_string())
}

/// The warning for a file that is stored as another type than its name or its first bytes suggest.
fn untyped_warning(bytes: &[u8], path: Option<&Path>) -> Option<String> {
    let extension = path.and_then(Path::extension).unwrap_or_default();
    let looks_like_json = |bytes: &[u8]| {
        extension.eq_ignore_ascii_case("json")
            || matches!(bytes.trim_ascii_start(), [b'{' | b'[', ..])
    };
    let Some(text) = arguments::as_text(bytes) else {
        return looks_like_json(bytes).then(|| {
            "the value looks like JSON but is not UTF-8, so it is stored as bytes; hint: save the file as UTF-8".into()
        });
    };
    let error = json::read(&text).err()?;
    if looks_like_json(text.as_bytes()) {
        return Some(format!(
            "the value looks like JSON but does not parse, so it is stored as text: {error}; hint: fix the file; JSON does not allow NaN, comments, trailing commas or single quotes"
        ));
    }
    matches!(text, Cow::Owned(_)).then(|| {
        "the value starts with the byte order mark of UTF-16, so it is stored as text; hint: in `var set`, choose with --type string or --type bytes".into()
    })
}

/// The bytes of a value on the command line. A dash stands for standard input.
pub(crate) fn argument(text: &str) -> Result<Vec<u8>> {
    // Without a file or a pipe, there is nothing to read.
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

/// Read a file of JSON.
pub(crate) fn read_text(path: &Path) -> Result<String> {
    text::read_from(&*read(path)?).map_err(Error::file("read", path))
}

/// Read a file's bytes.
fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let result = match is_standard(path) {
        true => io::stdin().lock().read_to_end(&mut bytes),
        false => File::open(path).and_then(|mut file| file.read_to_end(&mut bytes)),
    };
    result.map_err(Error::file("read", path))?;
    Ok(bytes)
}
