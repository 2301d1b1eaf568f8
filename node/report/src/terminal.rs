//! All writes of commands and nodes to standard output and standard error go through here; a test enforces that.
//!
//! Names, values and errors can come from other users, whose control characters could clear a terminal or forge lines of
//! a table or log. They are replaced by JSON escapes, so JSON output keeps its meaning.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;

/// Characters that resemble the check mark after a verified caller's name.
const CHECK_MARKS: [char; 8] = ['✓', '✔', '✅', '☑', '🗸', '🗹', '√', '⍻'];

/// An output stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// Standard output.
    Output,
    /// Standard error.
    Error,
}

/// Which control characters are left unescaped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// None, so the text is one line.
    Nothing,
    /// Line breaks and tabs.
    Lines,
    /// Also colour sequences. Escape untrusted text before you add colours.
    Colours,
}

impl Stream {
    /// Whether the stream is a terminal.
    pub fn is_terminal(self) -> bool {
        match self {
            Self::Output => io::stdout().is_terminal(),
            Self::Error => io::stderr().is_terminal(),
        }
    }

    /// Escape text, and write it at once.
    ///
    /// # Errors
    ///
    /// The stream is closed, or its disk is full.
    pub fn write(self, text: &str, keep: Keep) -> io::Result<()> {
        let text = escape(text, keep);
        match self {
            Self::Output => {
                let mut output = io::stdout().lock();
                output.write_all(text.as_bytes())?;
                output.flush()
            }
            Self::Error => io::stderr().write_all(text.as_bytes()),
        }
    }
}

/// If standard output is a file, sync it to disk, and return its size in bytes.
///
/// # Errors
///
/// The disk has failed or is full.
pub fn sync_output() -> io::Result<Option<u64>> {
    let output = std::fs::File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let metadata = output.metadata()?;
    match metadata.is_file() {
        true => output.sync_data().map(|()| Some(metadata.len())),
        false => Ok(None),
    }
}

/// Replace control characters with escapes such as `\n` and `\u001b`.
pub fn escape(text: &str, keep: Keep) -> Cow<'_, str> {
    let (mut escaped, mut copied) = (String::new(), 0);
    let bytes = text.as_bytes();
    let mut index = 0;
    while index < bytes.len() {
        // Exports can be gigabytes, so decode a character only if its first byte could start a control character.
        if matches!(bytes[index], ..0x20 | 0x7f | 0xc2 | 0xe2)
            && let Some(letter) = text[index..].chars().next()
            && is_control(letter)
            && !is_kept(&text[index..], keep)
        {
            escaped.push_str(&text[copied..index]);
            push_escape(&mut escaped, letter);
            copied = index + letter.len_utf8();
        }
        index += 1;
    }
    match copied {
        0 => Cow::Borrowed(text),
        _ => Cow::Owned(escaped + &text[copied..]),
    }
}

/// Escape a caller's name, so that it is one line and cannot imitate the check mark of a verified caller.
pub fn escape_name(name: &str) -> String {
    let mut escaped = String::with_capacity(name.len());
    for letter in name.chars() {
        match is_control(letter) || CHECK_MARKS.contains(&letter) {
            true => push_escape(&mut escaped, letter),
            false => escaped.push(letter),
        }
    }
    escaped
}

/// Whether a character controls a terminal, ends a line, or reverses the text after it.
pub fn is_control(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Whether `keep` allows the control character at the start of `text`.
fn is_kept(text: &str, keep: Keep) -> bool {
    let is_colour = || {
        let numbers = text.strip_prefix("\x1b[");
        let is_number = |letter: char| letter.is_ascii_digit() || letter == ';';
        numbers.is_some_and(|numbers| numbers.trim_start_matches(is_number).starts_with('m'))
    };
    match keep {
        Keep::Nothing => false,
        Keep::Lines => text.starts_with(['\n', '\t']),
        Keep::Colours => text.starts_with(['\n', '\t']) || is_colour(),
    }
}

fn push_escape(text: &mut String, letter: char) {
    match letter {
        '\n' | '\r' | '\t' => text.extend(letter.escape_default()),
        _ => {
            for unit in letter.encode_utf16(&mut [0; 2]) {
                let _ = write!(text, "\\u{unit:04x}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn only_the_named_control_characters_stay() {
        let text = "ä\r\x1b[2K\n\t\x1b[1;31m\u{9b}\u{202e}—\x7f";
        assert_eq!(
            [Keep::Nothing, Keep::Lines, Keep::Colours].map(|keep| escape(text, keep)),
            [
                "ä\\r\\u001b[2K\\n\\t\\u001b[1;31m\\u009b\\u202e—\\u007f",
                "ä\\r\\u001b[2K\n\t\\u001b[1;31m\\u009b\\u202e—\\u007f",
                "ä\\r\\u001b[2K\n\t\x1b[1;31m\\u009b\\u202e—\\u007f",
            ]
        );
        assert_eq!(escape_name("Zoë ✓\n🗸"), "Zoë \\u2713\\n\\ud83d\\uddf8");
    }

    #[test]
    fn no_control_character_is_missed_and_json_keeps_its_meaning() {
        let all: String = ('\0'..='\u{3000}').collect();
        assert!(!escape(&all, Keep::Nothing).contains(is_control));
        let json = serde_json::to_string_pretty(&[&all]).unwrap();
        let parsed: [String; 1] = serde_json::from_str(&escape(&json, Keep::Lines)).unwrap();
        assert_eq!(parsed, [all]);
    }

    /// Add the lines of the source in a folder that write to standard output or standard error, except those of tests.
    fn find_writes(folder: &Path, found: &mut Vec<String>) {
        const WRITES: [&str; 7] = [
            "stdout()",
            "stderr()",
            "io::stdout",
            "io::stderr",
            "print!(",
            "println!(",
            "Stdio::inherit",
        ];
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            let name = path.to_string_lossy();
            if name.ends_with("_tests") {
                continue;
            }
            if path.is_dir() {
                find_writes(&path, found);
            } else if name.ends_with(".rs")
                && !name.ends_with("tests.rs")
                && !name.ends_with("report/src/terminal.rs")
            {
                let source = fs::read_to_string(&path).unwrap();
                // This function of clap only answers a question.
                let source = source.replace(".use_stderr()", "");
                let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
                let is_write = |line: &&str| WRITES.iter().any(|write| line.contains(write));
                let writes = product.lines().filter(is_write);
                found.extend(writes.map(|line| format!("{name}: {}", line.trim())));
            }
        }
    }

    #[test]
    fn no_other_code_writes_to_a_terminal() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let crates = fs::read_dir(root.join("node")).unwrap();
        let crates = crates.map(|entry| entry.unwrap().path());
        let others = ["proto", "storage", "raft/group", "raft/machine"].map(|name| root.join(name));
        let mut found = Vec::new();
        for folder in crates.chain(others).filter(|path| path.is_dir()) {
            find_writes(&folder.join("src"), &mut found);
        }
        assert!(found.is_empty(), "use `Stream::write` in {found:#?}");
    }
}
