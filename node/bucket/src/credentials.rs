//! Finds the credentials for buckets. Workers inherit the usual `AWS_*` variables, so these count only after an opt-in,
//! and only those that describe a role.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use object_store::aws::AmazonS3ConfigKey as Key;

use crate::invalid;

/// The names of the key id, the secret and the token, after the prefix of a variable or of a line in a file.
const PARTS: [&str; 3] = ["ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN"];
const FILE: &str = "SNAKEPIT_S3_CREDENTIALS_FILE";
const WEB_IDENTITY: &str = "SNAKEPIT_S3_WEB_IDENTITY";
const CONTAINER: &str = "SNAKEPIT_S3_CONTAINER_CREDENTIALS";
const METADATA_SERVICE: &str = "SNAKEPIT_S3_METADATA_SERVICE";

/// Reads an environment variable.
pub(crate) type Environment = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// The library's settings for one source of credentials. If they are empty or incomplete, it asks the metadata service of
/// EC2. This is not `Debug`, so that no log record can contain it.
pub(crate) struct Credentials(pub Vec<(Key, String)>);

impl Credentials {
    pub fn find(environment: &Environment) -> io::Result<Self> {
        let variable = |name: &str| environment(name).filter(|value| !value.is_empty());
        let parts = PARTS.map(|part| variable(&format!("SNAKEPIT_S3_{part}")));
        if parts.iter().any(Option::is_some) {
            return Self::key(parts).ok_or_else(|| {
                invalid("the bucket's credentials are incomplete or malformed; hint: set both SNAKEPIT_S3_ACCESS_KEY_ID and SNAKEPIT_S3_SECRET_ACCESS_KEY")
            });
        }
        if let Some(path) = variable(FILE) {
            let text = snakepit_proto::text::read(&path);
            let text = text.map_err(|error| invalid(format!("cannot read {FILE}: {error}")))?;
            return Self::in_file(&text).ok_or_else(|| {
                invalid(format!(
                    "{path} does not contain exactly one key; hint: write the lines `aws_access_key_id = …` and `aws_secret_access_key = …`"
                ))
            });
        }
        let is_on = |name| variable(name).as_deref() == Some("true");
        let required = |switch: &str, key, name: &str| match variable(name) {
            Some(value) => Ok((key, value)),
            None => Err(invalid(format!(
                "{switch} is true, but {name} is not set; hint: give the service account or the task a role, and restart it"
            ))),
        };
        let optional = |key, name: &str| Some((key, variable(name)?));
        if is_on(WEB_IDENTITY) {
            let own_role = optional(Key::RoleArn, "SNAKEPIT_S3_ROLE_ARN");
            let mut settings = vec![
                required(
                    WEB_IDENTITY,
                    Key::WebIdentityTokenFile,
                    "AWS_WEB_IDENTITY_TOKEN_FILE",
                )?,
                own_role
                    .map_or_else(|| required(WEB_IDENTITY, Key::RoleArn, "AWS_ROLE_ARN"), Ok)?,
            ];
            settings.extend(optional(Key::RoleSessionName, "AWS_ROLE_SESSION_NAME"));
            settings.extend(optional(Key::StsEndpoint, "AWS_ENDPOINT_URL_STS"));
            return Ok(Self(settings));
        }
        if is_on(CONTAINER) {
            let task = optional(
                Key::ContainerCredentialsRelativeUri,
                "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
            );
            return Ok(Self(match task {
                Some(task) => vec![task],
                None => vec![
                    required(
                        CONTAINER,
                        Key::ContainerCredentialsFullUri,
                        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
                    )?,
                    required(
                        CONTAINER,
                        Key::ContainerAuthorizationTokenFile,
                        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
                    )?,
                ],
            }));
        }
        match is_on(METADATA_SERVICE) {
            true => Ok(Self(Vec::new())),
            false => Err(invalid(format!(
                "there are no credentials for the bucket; hint: set SNAKEPIT_S3_ACCESS_KEY_ID and SNAKEPIT_S3_SECRET_ACCESS_KEY, \
                 or {FILE}; to use a role, set {WEB_IDENTITY}, {CONTAINER} or {METADATA_SERVICE} to true"
            ))),
        }
    }

    /// Whether they are fetched over HTTPS.
    pub fn need_tls(&self) -> bool {
        let mut settings = self.0.iter();
        settings.any(|(key, value)| *key == Key::RoleArn || value.starts_with("https://"))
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
        let mut settings = vec![(Key::AccessKeyId, id), (Key::SecretAccessKey, secret)];
        settings.extend(token.map(|token| (Key::Token, token)));
        Some(Self(settings))
    }
}
