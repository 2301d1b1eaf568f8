//! Reads a pool's `env_file`. It holds secrets, so no message quotes it.
//!
//! The parser is our own, because no crate reads the documented syntax. `dotenvy` always expands `$NAME`, which truncates
//! passwords, and it prefers the node's environment, with its secrets, to earlier lines. It also lacks `${NAME:-default}`,
//! `\t` and `\r`, and rejects unquoted spaces. `dotenv-parser` and `env-file-reader` lack escapes and unquoted spaces too.

use std::collections::BTreeMap;
use std::io;

use snakepit_proto::text;

use crate::problem::Problem;
use crate::settings::{PoolSettings, RESERVED, is_node_only};

/// Linux limits one variable to 128 KiB.
const BYTES_MAX: u64 = 100 << 10;
/// Identifies a worker's code in the log.
const RELEASE: &str = "SNAKEPIT_RELEASE";

/// The variables of a file.
pub(crate) type Secrets = BTreeMap<String, String>;

/// The variables in the pool's file, if it has one. The error contains a persistent [`Problem`].
pub(crate) async fn read(settings: &PoolSettings) -> io::Result<Secrets> {
    let path = &settings.env_file;
    if path.is_empty() {
        return Ok(Secrets::new());
    }
    let secrets = async {
        let file = tokio::fs::metadata(path).await?;
        if !file.is_file() || file.len() > BYTES_MAX {
            let problem = format!("not a file of at most {} KiB", BYTES_MAX >> 10);
            return Err(io::Error::other(problem));
        }
        let text = text::read_from(&*tokio::fs::read(path).await?)?;
        if let Some(warning) = literal_references(settings, &text) {
            tracing::warn!(pool = settings.name, "{warning}");
        }
        parse(&text, settings.env_file_expand).map_err(io::Error::other)
    };
    secrets.await.map_err(|error| {
        let hint = "create or correct this file on the node; the workers then start automatically";
        let reason = format!("cannot read env_file {path}: {error}; hint: {hint}");
        io::Error::other(Problem::new(reason, String::new(), true))
    })
}

impl PoolSettings {
    /// The warning about the `env_file` on this machine, if there is one. Blocks.
    pub fn env_file_warning(&self) -> Option<String> {
        let file = std::fs::metadata(&self.env_file).ok();
        file.filter(|file| file.is_file() && file.len() <= BYTES_MAX)?;
        literal_references(self, &text::read(&self.env_file).ok()?)
    }
}

/// The warning about values that other tools would expand.
fn literal_references(settings: &PoolSettings, text: &str) -> Option<String> {
    let (used, expanded) = (
        parse(text, settings.env_file_expand).ok()?,
        parse(text, true).ok()?,
    );
    let names: Vec<_> = used
        .keys()
        .filter(|it| used.get(*it) != expanded.get(*it))
        .cloned()
        .collect();
    (!names.is_empty()).then(|| format!(
        "{}: ${{...}} is not expanded in {}; hint: set env_file_expand = true, or put the value in single quotes",
        settings.env_file,
        names.join(", ")
    ))
}

fn parse(text: &str, expands: bool) -> Result<Secrets, String> {
    let text = text.replace("\r\n", "\n");
    let (mut secrets, mut rest) = (Secrets::new(), text.trim_start());
    while !rest.is_empty() {
        let start = text.len() - rest.len();
        rest = match rest.starts_with('#') {
            true => split_line(rest).1,
            false => assignment(rest, &mut secrets, expands).map_err(|problem| {
                let line = text[..start].matches(['\n', '\r']).count() + 1;
                format!("line {line} {problem}")
            })?,
        }
        .trim_start();
    }
    Ok(secrets)
}

/// Add the variable at the start of the text, and return the remaining text.
fn assignment<'a>(text: &'a str, secrets: &mut Secrets, expands: bool) -> Result<&'a str, String> {
    let (name, rest) = text.split_once('=').unwrap_or_default();
    let is_blank = |it: char| it == ' ' || it == '\t';
    let exported = name.strip_prefix("export");
    let exported = exported.filter(|name| name.starts_with(is_blank));
    let name = exported.unwrap_or(name).trim_matches(is_blank);
    let is_letter = |it: char| it.is_ascii_alphanumeric() || "_.-".contains(it);
    if name.is_empty() || !name.chars().all(is_letter) {
        return Err("is not NAME=value".into());
    } else if RESERVED.contains(&name) || name == RELEASE {
        return Err(format!("sets {name}, which only the node may set"));
    }
    let expands = expands && !rest.trim_start_matches(is_blank).starts_with('\'');
    let (value, rest) = match rest.trim_start_matches(is_blank).split_at_checked(1) {
        Some((quote @ ("'" | "\""), rest)) => {
            let (value, rest) = quoted(rest, quote == "\"").ok_or("has no closing quote")?;
            if !ends_line(rest) {
                return Err("has text after the closing quote".into());
            }
            (value, split_line(rest).1)
        }
        _ => {
            let (line, rest) = split_line(rest);
            (without_comment(line).to_owned(), rest)
        }
    };
    let value = if expands {
        expand(&value, secrets)?
    } else {
        value
    };
    secrets.insert(name.to_owned(), value);
    Ok(rest)
}

/// Replace references with earlier variables of the file, or else with those that a worker inherits.
fn expand(value: &str, earlier: &Secrets) -> Result<String, String> {
    let (mut expanded, mut rest) = (String::new(), value);
    while let Some((before, reference)) = rest.split_once("${")
        && let Some((reference, after)) = reference.split_once('}')
    {
        let (name, default) = reference.split_once(":-").unwrap_or((reference, ""));
        let inherited = || {
            std::env::var(name)
                .ok()
                .filter(|_| !is_node_only(name.as_bytes()))
        };
        let found = earlier
            .get(name)
            .cloned()
            .or_else(inherited)
            .filter(|it| !it.is_empty());
        expanded.extend([before, found.as_deref().unwrap_or(default)]);
        if (expanded.len() + earlier.values().map(String::len).sum::<usize>()) as u64 > BYTES_MAX {
            return Err(format!(
                "expands the file to more than {} KiB",
                BYTES_MAX >> 10
            ));
        }
        rest = after;
    }
    Ok(expanded + rest)
}

/// The value up to the closing quote, and the text after that.
fn quoted(text: &str, is_double: bool) -> Option<(String, &str)> {
    let (mut value, mut letters) = (String::new(), text.chars());
    loop {
        match (letters.next()?, is_double) {
            ('"', true) | ('\'', false) => return Some((value, letters.as_str())),
            ('\\', true) => match letters.next()? {
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                't' => value.push('\t'),
                letter @ ('"' | '\\') => value.push(letter),
                letter => value.extend(['\\', letter]),
            },
            // python-dotenv writes `'it\'s'`. At the end of a value, as in `'C:\'`, the backslash is literal.
            ('\\', false)
                if letters
                    .as_str()
                    .strip_prefix('\'')
                    .is_some_and(|rest| !ends_line(rest)) =>
            {
                value.extend(letters.next());
            }
            (letter, _) => value.push(letter),
        }
    }
}

/// Whether the first line of the text has only blanks and a comment.
fn ends_line(text: &str) -> bool {
    let line = split_line(text).0;
    line.starts_with('#') || without_comment(line).is_empty()
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once(['\n', '\r']).unwrap_or((text, ""))
}

fn without_comment(line: &str) -> &str {
    let end = [" #", "\t#"].iter().filter_map(|it| line.find(it)).min();
    line[..end.unwrap_or(line.len())].trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_people_save_them() {
        for (line, value) in [
            ("A=1\nA=2", "2"),
            ("  export\tA = two words  # comment", "two words"),
            ("A=#a#b=$HOME", "#a#b=$HOME"),
            ("A= # comment", ""),
            ("A=", ""),
            ("A=1\r# comment\rA=2", "2"),
            ("A=é'", "é'"),
            // From python-dotenv's `set_key`.
            (r"A='it\'s \'a\''", "it's 'a'"),
            ("export A='one\ntwo'", "one\ntwo"),
            (r"A='C:\dir\' # comment", r"C:\dir\"),
            (r#"A='a\n " #' # comment"#, r#"a\n " #"#),
            (r#"A="a\n\"\\\d ${B}""#, "a\n\"\\\\d ${B}"),
            ("A=\"one\r\n\r\n# two\"", "one\n\n# two"),
        ] {
            let secrets = parse(&format!("# comment\r\n\r\n{line}\r\nexported=1"), false).unwrap();
            let expected = [("A", value), ("exported", "1")].map(|(a, b)| (a.into(), b.into()));
            assert_eq!(secrets, Secrets::from(expected), "{line}");
        }
    }

    #[tokio::test]
    async fn files_from_powershell_are_decoded() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let settings = PoolSettings {
            env_file: file.path().display().to_string(),
            ..PoolSettings::default()
        };
        let units = "\u{feff}A=s3crét\r\n".encode_utf16();
        std::fs::write(&file, Vec::from_iter(units.flat_map(u16::to_le_bytes))).unwrap();
        assert_eq!(read(&settings).await.unwrap()["A"], "s3crét");
        for content in [b"A=1\nB=s3cr\xe9t", b"A=1\nB=s3cr\0t"] {
            std::fs::write(&file, content).unwrap();
            let error = read(&settings).await.unwrap_err().to_string();
            assert!(
                error.contains("line 2") && !error.contains("s3cr"),
                "{error}"
            );
        }
    }

    #[test]
    fn references_are_expanded_on_request_and_otherwise_named() {
        let text = "P=s3cret\nA=a:${P}@${UNSET_HOST:-db}${}${P\nB='${P}'\nC=\"${P} $P\"";
        let values: Vec<_> = parse(text, true).unwrap().into_values().collect();
        assert_eq!(values, ["a:s3cret@db${P", "${P}", "s3cret $P", "s3cret"]);
        let mut settings = PoolSettings::default();
        let warning = literal_references(&settings, text).unwrap();
        assert!(
            warning.contains("in A, C;") && !warning.contains("s3"),
            "{warning}"
        );
        settings.env_file_expand = true;
        assert_eq!(literal_references(&settings, text), None);
        let doubling = format!("A=a{}", "\nA=${A}${A}".repeat(64));
        assert!(parse(&doubling, true).unwrap_err().contains("100 KiB"));
    }

    #[test]
    fn an_error_names_the_line_but_no_value() {
        for (line, problem) in [
            ("s3cret", "is not NAME=value"),
            ("A: s3cret==", "is not NAME=value"),
            ("A='s3cret", "has no closing quote"),
            ("A=\"s3\"cret", "has text after"),
            ("SNAKEPIT_POOL=s3cret", "sets SNAKEPIT_POOL"),
            ("SNAKEPIT_RELEASE=s3cret", "sets SNAKEPIT_RELEASE"),
        ] {
            let error = parse(&format!("B='1\n2'\n\n{line}\nC=3"), false).unwrap_err();
            assert!(error.starts_with(&format!("line 4 {problem}")), "{error}");
            assert!(!error.contains("s3"), "{error}");
        }
    }
}
