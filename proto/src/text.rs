//! Decodes the text files and uploads that users provide.
//!
//! Text is UTF-8, unless a byte order mark says that it is UTF-16, which Windows PowerShell writes. The mark is dropped.
//! Nothing is guessed or replaced, and line endings stay as they are.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use bytes::Bytes;

/// Why bytes are not text. It never quotes them, because many files hold secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    /// A byte sequence is invalid in the encoding.
    #[error("line {line} is not valid {encoding}; save the file as UTF-8")]
    Malformed {
        /// Counted from 1.
        line: usize,
        /// `UTF-8`, `UTF-16LE` or `UTF-16BE`.
        encoding: &'static str,
    },
    /// Only [`read`] and [`read_from`] report this.
    #[error(
        "line {line} contains a NUL byte, as UTF-16 without a byte order mark does; save the file as UTF-8"
    )]
    Nul {
        /// Counted from 1.
        line: usize,
    },
}

impl From<NotText> for io::Error {
    fn from(error: NotText) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Decodes a file's content. UTF-8 is borrowed, and UTF-16 is converted.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    match encoding_rs::UTF_8.decode(bytes) {
        (text, _, false) => Ok(text),
        (text, encoding, true) => Err(NotText::Malformed {
            line: line_of(char::REPLACEMENT_CHARACTER, &text),
            encoding: encoding.name(),
        }),
    }
}

/// [`decode`] for a shared buffer. It copies nothing if the buffer is UTF-8.
pub fn to_utf8(bytes: &Bytes) -> Result<Bytes, NotText> {
    Ok(match decode(bytes)? {
        Cow::Borrowed(text) => bytes.slice_ref(text.as_bytes()),
        Cow::Owned(text) => text.into(),
    })
}

/// Reads a file in a format that has no NUL characters, such as JSON, TOML or a key.
///
/// # Errors
///
/// [`NotText`] has the kind `InvalidData`. No error names the path.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    read_from(File::open(path)?)
}

/// [`read`] for any input.
pub fn read_from(mut input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes)?;
    let text = decode(&bytes)?;
    if text.contains('\0') {
        let line = line_of('\0', &text);
        return Err(NotText::Nul { line }.into());
    }
    Ok(text.into_owned())
}

/// Reads a file for a PEM parser. PEM allows any bytes between its blocks, so a file that is not text stays as it is.
pub fn read_pem(path: &Path) -> io::Result<Bytes> {
    let bytes = fs::read(path)?.into();
    Ok(to_utf8(&bytes).unwrap_or(bytes))
}

/// The number of the first line that contains a character.
fn line_of(character: char, text: &str) -> usize {
    let before = text.split(character).next().unwrap_or_default();
    before.matches('\n').count() + 1
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The text as Notepad's "UTF-8 with BOM", PowerShell's `>` and Notepad's "UTF-16 BE" save it.
    fn with_byte_order_marks(text: &str) -> [Vec<u8>; 3] {
        let text = format!("\u{feff}{text}");
        [
            text.as_bytes().to_vec(),
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ]
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        let cases: [(&[u8], &str); 6] = [
            (b"a\r\ncaf\xe9", "line 2 is not valid UTF-8;"),
            (b"\xef\xbb\xbf\xe9", "line 1 is not valid UTF-8;"),
            (b"\xff\xfea\0\n\0b", "line 2 is not valid UTF-16LE;"),
            (b"\xfe\xff\xd8\0\0a", "line 1 is not valid UTF-16BE;"),
            // PowerShell's `>>` has appended UTF-16 to UTF-8.
            (b"a\nb\0\r\0\n\0", "line 2 contains a NUL byte"),
            // UTF-32.
            (b"\xff\xfe\0\0a\0\0\0", "line 1 contains a NUL byte"),
        ];
        for (bytes, expected) in cases {
            let error = read_from(bytes).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
            assert!(error.to_string().starts_with(expected), "{error}");
        }
    }

    #[test]
    fn pem_files_may_have_comments_in_other_encodings() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            fs::write(&file, bytes).unwrap();
            read_pem(file.path()).unwrap()
        };
        let latin_1 = b"friendlyName: Caf\xe9\n-----BEGIN";
        assert_eq!(read(latin_1), latin_1[..]);
        for bytes in with_byte_order_marks("-----BEGIN") {
            assert_eq!(read(&bytes), "-----BEGIN");
        }
    }

    proptest! {
        #[test]
        fn any_text_survives_each_encoding(text in any::<Vec<char>>().prop_map(String::from_iter)) {
            for bytes in with_byte_order_marks(&text) {
                prop_assert_eq!(to_utf8(&bytes.into()), Ok(text.clone().into()));
            }
            if !text.starts_with('\u{feff}') {
                prop_assert_eq!(decode(text.as_bytes()), Ok(text.as_str().into()));
            }
        }

        #[test]
        fn nothing_is_lost_or_replaced(
            mark in prop::sample::select(vec![&b""[..], b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"]),
            rest in prop::collection::vec(any::<u8>(), 0..8),
        ) {
            let bytes = [mark, &rest].concat();
            if let Ok(text) = decode(&bytes) {
                prop_assert!(text.as_bytes() == bytes || with_byte_order_marks(&text).contains(&bytes));
            }
        }
    }
}
