//! Connection strings: `snakepit://[TOKEN@]HOST:PORT[,…][/?key=PUBLIC_KEY | /?ca=FILE]`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use snakepit_proto::transport::PublicKey;

use crate::endpoint::parse_list;
use crate::{Access, ClientError, Endpoint, parse_endpoints};

const SCHEME: &str = "snakepit://";
/// `$(cat FILE)` puts the byte order mark of a file from Windows into an argument or an environment variable.
const BYTE_ORDER_MARK: char = '\u{feff}';
/// Files with environment variables keep their quotes, and chat programs add curly ones.
const QUOTES: [char; 7] = ['"', '\'', '`', '“', '”', '‘', '’'];

/// Where the nodes of a cluster are, and how to connect to them. Addresses without `snakepit://` are also valid. They mean
/// plain text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionString {
    /// At least one node.
    pub endpoints: Vec<Endpoint>,
    token: Option<Token>,
    trust: Trust,
}

#[derive(Clone, PartialEq, Eq)]
struct Token(String);

/// What nodes must prove.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Trust {
    /// Nothing was named: a client with a token trusts the authorities of this machine, and others use plain text.
    Default,
    Key(PublicKey),
    /// A certificate of an authority in this file.
    Authorities(PathBuf),
}

impl ConnectionString {
    /// Parse a connection string. A text that begins with `/` is the path of a file that contains it.
    ///
    /// # Errors
    ///
    /// `Invalid` if the file cannot be read or the string is invalid. No error contains a token.
    pub fn load(text: &str) -> Result<Self, ClientError> {
        let path = trim(text);
        if !path.starts_with('/') {
            return text.parse();
        }
        let content = snakepit_proto::text::read(path);
        // The text may be a connection string that has lost its beginning.
        let path = match path.contains('@') || path.contains("sp_") {
            true => "the file",
            false => path,
        };
        let content = content.map_err(|error| {
            ClientError::Invalid(
                format!("cannot read the connection string in {path}: {error}").into(),
            )
        })?;
        content
            .parse()
            .map_err(|error| ClientError::Invalid(format!("{path}: {error}").into()))
    }

    /// The public key that nodes must have, if the string names one.
    pub fn key(&self) -> Option<PublicKey> {
        match self.trust {
            Trust::Key(key) => Some(key),
            _ => None,
        }
    }

    /// The file with the certificates of authorities, if the string names one.
    pub fn authorities(&self) -> Option<&Path> {
        match &self.trust {
            Trust::Authorities(file) => Some(file),
            _ => None,
        }
    }

    /// How to connect to the nodes.
    ///
    /// # Errors
    ///
    /// `Invalid` if there are no certificates of authorities.
    pub fn access(&self) -> Result<Access, ClientError> {
        let access = match (&self.trust, &self.token) {
            (Trust::Key(key), _) => Access::key(*key),
            (Trust::Authorities(file), _) => Access::authorities(Some(file))?,
            (Trust::Default, Some(_)) => Access::authorities(None)?,
            (Trust::Default, None) => Access::default(),
        };
        Ok(match &self.token {
            Some(Token(token)) => access.with_token(token),
            None => access,
        })
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

impl FromStr for ConnectionString {
    type Err = ClientError;

    fn from_str(text: &str) -> Result<Self, ClientError> {
        let text = trim(text);
        let string = match text.strip_prefix(SCHEME) {
            Some(rest) => parse(rest).map_err(|reason| {
                ClientError::Invalid(format!(
                    "the connection string is not valid: {reason}; hint: copy the whole line that `snakepit user add` has printed"
                ).into())
            }),
            None => parse_endpoints(text).map(|endpoints| Self {
                endpoints,
                token: None,
                trust: Trust::Default,
            }),
        };
        string.map_err(|error| match text.starts_with(QUOTES) || text.ends_with(QUOTES) {
            true => ClientError::Invalid(
                "the connection string is not valid: it begins or ends with a quote; hint: remove the quotes".into(),
            ),
            false => error,
        })
    }
}

fn trim(text: &str) -> &str {
    text.trim_matches(|letter: char| letter.is_whitespace() || letter == BYTE_ORDER_MARK)
}

/// Parse the text after `snakepit://`. The error is the reason. It contains no part of the text, because each part could
/// be a token in the wrong place.
fn parse(text: &str) -> Result<ConnectionString, &'static str> {
    let end = text.find(['/', '?']).unwrap_or(text.len());
    let (authority, rest) = text.split_at(end);
    let (token, addresses) = match authority.split_once('@') {
        Some((token, addresses)) => (Some(parse_token(token)?), addresses),
        None => (None, authority),
    };
    // Otherwise, errors would show it, and it would be sent to a name server.
    if addresses.starts_with("sp_")
        && addresses
            .split([':', ','])
            .next()
            .is_some_and(|host| host.len() > 46)
    {
        return Err("the @ after its token is missing");
    }
    let endpoints = parse_list(addresses).map_err(|(_, reason)| reason)?;
    if endpoints.is_empty() {
        return Err("it has no address");
    }
    Ok(ConnectionString {
        endpoints,
        token,
        trust: parse_trust(rest.strip_prefix('/').unwrap_or(rest))?,
    })
}

fn parse_token(text: &str) -> Result<Token, &'static str> {
    let is_valid = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    if text.is_empty() || !text.chars().all(is_valid) {
        return Err("the token before @ is empty or has a character that no token has");
    }
    Ok(Token(text.to_owned()))
}

/// Parse `?key=PUBLIC_KEY` or `?ca=FILE`.
fn parse_trust(text: &str) -> Result<Trust, &'static str> {
    if text.is_empty() {
        return Ok(Trust::Default);
    }
    let parameter = text.strip_prefix('?').and_then(|text| text.split_once('='));
    match parameter {
        Some((_, value)) if value.is_empty() || value.contains('&') => {}
        Some(("key", value)) => {
            let key = value.parse().map(Trust::Key);
            return key.map_err(|_| "its key is damaged or not complete");
        }
        Some(("ca", value)) => return Ok(Trust::Authorities(value.into())),
        _ => {}
    }
    Err("only /?key=PUBLIC_KEY or /?ca=FILE can follow the addresses")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::{Value as Json, json};
    use tonic::metadata::MetadataMap;

    use super::*;

    /// The parts of a string, as in the file of examples.
    fn parts(string: &ConnectionString) -> Json {
        let addresses: Vec<_> = string.endpoints.iter().map(ToString::to_string).collect();
        let mut parts = json!({ "addresses": addresses });
        if let Some(Token(token)) = &string.token {
            parts["token"] = json!(token);
        }
        match &string.trust {
            Trust::Default => {}
            Trust::Key(key) => parts["key"] = json!(key.to_string()),
            Trust::Authorities(file) => parts["ca"] = json!(file),
        }
        parts
    }

    #[test]
    fn the_same_strings_are_valid_as_in_python() {
        let examples = include_str!("../../../proto/testdata/connection_strings.txt");
        for example in examples.lines() {
            let (text, expected) = example.rsplit_once('\t').unwrap();
            match text.parse::<ConnectionString>() {
                Ok(string) => {
                    let expected: Json = serde_json::from_str(expected).expect(text);
                    assert_eq!(parts(&string), expected, "{text}");
                    let debug = format!("{string:?}");
                    assert!(!debug.contains("sp_"), "{debug}");
                }
                Err(error) => {
                    assert_eq!(expected, "error", "{text}: {error}");
                    assert!(!error.to_string().contains("sp_"), "{error}");
                }
            }
        }
    }

    #[test]
    fn tokens_are_sent_only_with_tls() {
        let key = "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo";
        let access = |text: &str| {
            let string: ConnectionString = text.parse().unwrap();
            string.access().unwrap()
        };
        let user = access(&format!("snakepit://sp_secret@a:1/?key={key}"));
        assert!(user.has_token() && user.trusts_other_addresses());
        assert!(!format!("{user:?}").contains("sp_secret"));
        let mut metadata = MetadataMap::new();
        user.authorize(&mut metadata);
        let value = metadata.get("authorization").unwrap();
        assert_eq!(value.to_str().unwrap(), "Bearer sp_secret");
        assert!(!access(&format!("snakepit://a:1/?key={key}")).has_token());
        assert!(!access("a:1").with_token("sp_secret").has_token());
    }

    #[test]
    fn byte_order_marks_are_skipped() {
        for text in ["snakepit://sp_secret@a:1", "a:1,2"] {
            let marked = format!("\u{feff}{text}\r\n");
            assert_eq!(
                ConnectionString::load(&marked).unwrap(),
                text.parse().unwrap()
            );
        }
    }

    #[test]
    fn errors_name_quotes() {
        for text in [
            "'snakepit://sp_secret@a:1'",
            "snakepit://sp_secret@a:1'",
            "“snakepit://sp_secret@a:1”",
            "\u{feff}\"a:1,b:1\"\n",
            "\"/run/secrets/endpoints\"",
        ] {
            let error = ConnectionString::load(text).unwrap_err().to_string();
            assert!(error.ends_with("remove the quotes"), "{error}");
            assert!(!error.contains("secret"), "{error}");
        }
        assert!(ConnectionString::load("snakepit://a:1/?ca=ours'").is_ok());
    }

    #[test]
    fn a_path_leads_to_the_string() {
        let file = std::env::temp_dir().join(format!("snakepit-string-{}", std::process::id()));
        let path = file.to_str().unwrap();
        let utf16 = "\u{feff}snakepit://a:1\r\n".encode_utf16();
        fs::write(&file, utf16.flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
        let loaded = ConnectionString::load(path);
        fs::write(&file, "snakepit://sp_secret@a\n").unwrap();
        let error = ConnectionString::load(path).unwrap_err().to_string();
        fs::remove_file(&file).unwrap();
        assert_eq!(loaded.unwrap().endpoints[0].authority(), "a:1");
        assert!(error.contains(path) && !error.contains("secret"), "{error}");
        let error = ConnectionString::load(path).unwrap_err().to_string();
        assert!(error.contains("cannot read"), "{error}");
    }
}
