//! Values and files that commands read. In all commands, `-` stands for standard input or standard output.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, fstat, tell};
use serde_json::Value as Json;
use snakepit_machine::json;
use snakepit_report::format::without_byte_order_mark;

use super::arguments;
use crate::output::warn;
use crate::{Error, Result, note};

const JSON_EXTENSIONS: [&str; 3] = ["json", "jsonc", "json5"];
/// The starts and ends of comments and of opening code fences.
const PREAMBLES: [(&str, &str); 5] = [
    ("//", "\n"),
    ("#", "\n"),
    ("/*", "*/"),
    ("```", "\n"),
    ("~~~", "\n"),
];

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
            && let Some(warning) = json_warning(&bytes, self.file.as_deref())
        {
            warn(&Error::failed(warning));
        }
        Ok(value)
    }
}

/// The first error in a file, if it is text but not JSON.
fn json_error(bytes: &[u8]) -> Option<String> {
    let text = without_byte_order_mark(std::str::from_utf8(bytes).ok()?);
    Some(json::read(text).err()?.to_string())
}

/// The warning for input that was probably meant to be JSON, but isn't.
fn json_warning(bytes: &[u8], path: Option<&Path>) -> Option<String> {
    let extension = path.and_then(Path::extension).unwrap_or_default();
    let has_json_name = JSON_EXTENSIONS
        .iter()
        .any(|it| extension.eq_ignore_ascii_case(it));
    // Without its zeros and its byte order mark, UTF-16 reads as ASCII.
    let text = String::from_utf8_lossy(bytes).replace(['\0', '\u{fffd}', '\u{feff}'], "");
    if std::str::from_utf8(bytes).is_err() {
        let is_json = has_json_name || (looks_like_json(&text) && json::read(&text).is_ok());
        return is_json.then(|| {
            "the value looks like JSON but is not UTF-8, so it is stored as bytes; hint: save the file as UTF-8".into()
        });
    }
    let error = json_error(bytes).filter(|_| has_json_name || looks_like_json(&text))?;
    Some(format!(
        "the value looks like JSON but does not parse, so it is stored as text: {error}; hint: fix the file; JSON does not allow NaN, comments, code fences, trailing commas or single quotes"
    ))
}

/// Whether a text starts with an object or an array, possibly after comments or a code fence.
fn looks_like_json(text: &str) -> bool {
    let text = text.trim_start();
    let mut rest = text;
    while let Some((_, end)) = PREAMBLES.iter().find(|(start, _)| rest.starts_with(start)) {
        rest = rest
            .split_once(end)
            .map_or("", |(_, after)| after.trim_start());
    }
    // After a comment or a heading, a word in brackets is a TOML table or a Markdown link.
    let is_label = rest.len() < text.len()
        && rest
            .trim_start_matches(['[', '!'])
            .starts_with(char::is_alphabetic);
    rest.starts_with(['{', '[']) && !is_label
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
