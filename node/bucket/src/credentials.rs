//! Finds the credentials for buckets. The usual `AWS_*` variables are ignored, because workers inherit them.

use std::collections::BTreeMap;
use std::{fs, io};

use crate::invalid;

/// The names of the key id, the secret and the token, after the prefix of a variable or of a line in a file.
const PARTS: [&str; 3] = ["ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN"];
const FILE: &str = "SNAKEPIT_S3_CREDENTIALS_FILE";
const METADATA_SERVICE: &str = "SNAKEPIT_S3_METADATA_SERVICE";

/// How requests are signed. This is not `Debug`, so that no log record can contain it.
pub(crate) enum Credentials {
    Key {
        id: String,
        secret: String,
        token: Option<String>,
    },
    /// With the role of the EC2 instance.
    MetadataService,
}

impl Credentials {
    /// `variable` reads the environment.
    pub fn find(variable: impl Fn(&str) -> Option<String>) -> io::Result<Self> {
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let parts = PARTS.map(|part| variable(&format!("SNAKEPIT_S3_{part}")));
        if parts.iter().any(Option::is_some) {
            return Self::key(parts).ok_or_else(|| {
                invalid("the bucket's credentials are incomplete or malformed; hint: set both SNAKEPIT_S3_ACCESS_KEY_ID and SNAKEPIT_S3_SECRET_ACCESS_KEY")
            });
        }
        if let Some(path) = variable(FILE) {
            let text = fs::read_to_string(&path);
            let text = text.map_err(|error| invalid(format!("cannot read {FILE}: {error}")))?;
            return Self::in_file(&text).ok_or_else(|| {
                invalid(format!(
                    "{path} does not contain exactly one key; hint: write the lines `aws_access_key_id = …` and `aws_secret_access_key = …`"
                ))
            });
        }
        match variable(METADATA_SERVICE).as_deref() {
            Some("true") => Ok(Self::MetadataService),
            _ => Err(invalid(format!(
                "there are no credentials for the bucket; hint: set SNAKEPIT_S3_ACCESS_KEY_ID and SNAKEPIT_S3_SECRET_ACCESS_KEY, \
                 or {FILE}, or {METADATA_SERVICE}=true for the role of an EC2 instance"
            ))),
        }
    }

    /// Read a credentials file of AWS that has one profile.
    fn in_file(text: &str) -> Option<Self> {
        let mut values = BTreeMap::new();
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        for (name, value) in lines.filter_map(|line| line.split_once('=')) {
            let name = name.trim().to_ascii_uppercase();
            if values.insert(name, value.to_owned()).is_some() {
                return None;
            }
        }
        Self::key(PARTS.map(|part| values.remove(&format!("AWS_{part}"))))
    }

    fn key(parts: [Option<String>; 3]) -> Option<Self> {
        let parts = parts.map(|part| Some(part?.trim().to_owned()));
        // They become part of headers.
        let is_text =
            |part: &String| !part.is_empty() && part.bytes().all(|b| b.is_ascii_graphic());
        let are_valid = parts.iter().flatten().all(is_text);
        let [id, secret, token] = parts;
        let (id, secret) = id.zip(secret).filter(|_| are_valid)?;
        Some(Self::Key { id, secret, token })
    }
}
