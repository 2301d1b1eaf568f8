//! Merges settings from the file, the environment and flags, and remembers each value's source for error messages.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use figment::error::Kind;
use figment::value::{Dict, Map, Num, Value};
use figment::{Figment, Metadata, Profile, Provider};

use crate::{ConfigError, Settings};

/// The command-line flags that affect settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// `--config`: the settings file.
    pub config: Option<PathBuf>,
    /// `--data-dir`: `node.data_dir`.
    pub data_dir: Option<String>,
    /// `--listen-client`: `listen.client`.
    pub listen_client: Option<SocketAddr>,
    /// `--listen-peer`: `listen.peer`.
    pub listen_peer: Option<SocketAddr>,
    /// `--listen-http`: `listen.http`.
    pub listen_http: Option<SocketAddr>,
    /// `--insecure`: `node.insecure = true`.
    pub insecure: bool,
    /// `--print-config`: print the effective settings and exit. [`Settings::load`] ignores it.
    pub print_config: bool,
    /// `--set section.key=value`, in order. The flags above override it.
    pub set: Vec<String>,
}

const PREFIX: &str = "SNAKEPIT_";
/// The settings that hold comma-separated lists. A file may use an array instead.
const LISTS: [(&str, &str); 2] = [("listen", "web_origins"), ("node", "join")];

/// Returns this process's `SNAKEPIT_*` environment variables. Invalid UTF-8 in values is replaced.
pub fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        name.starts_with(PREFIX)
            .then(|| (name, value.to_string_lossy().into_owned()))
    })
}

/// Returns a warning if a variable would be a setting but for a missing underscore, such as `SNAKEPIT_NODE_ID`.
pub(crate) fn warning(variable: &str) -> Option<String> {
    let name = variable.strip_prefix(PREFIX)?;
    let (section, key) = name
        .split_once('_')
        .filter(|(_, key)| !key.starts_with('_'))?;
    default_value(&format!("{section}.{key}").to_ascii_lowercase())?;
    Some(format!(
        "the environment variable {variable} has no effect; hint: write two underscores after the section: \
         {PREFIX}{section}__{key}"
    ))
}

/// The settings from one source.
pub(crate) struct SettingsSource {
    /// The name shown in errors and by `--print-config`.
    name: String,
    settings: Value,
}

impl Provider for SettingsSource {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.name.clone())
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        let settings = self.settings.clone().into_dict().unwrap_or_default();
        Ok(Profile::Default.collect(settings))
    }
}

/// Merges the file, the `SNAKEPIT_<SECTION>__<KEY>` environment variables, and the flags. Variables without a double
/// underscore, such as `SNAKEPIT_ENDPOINTS`, aren't settings.
pub(crate) fn merge(
    flags: &Flags,
    env: impl Iterator<Item = (String, String)>,
) -> Result<Figment, ConfigError> {
    let mut sources = Figment::new();
    if let Some(path) = &flags.config {
        sources = sources.merge(file(path)?);
    }
    for (variable, value) in env {
        let path = variable.strip_prefix(PREFIX);
        if let Some((section, key)) = path.and_then(|path| path.split_once("__")) {
            let path = format!("{section}.{key}").to_ascii_lowercase();
            sources = sources.merge(assignment(format!("env {variable}"), &path, &value));
        }
    }
    for text in &flags.set {
        let Some((path, value)) = text.split_once('=') else {
            let problem = "is not an assignment; hint: --set raft.snapshot_entries=50000";
            return Err(ConfigError(vec![format!("--set {text} {problem}")]));
        };
        sources = sources.merge(assignment("flag --set".into(), path.trim(), value));
    }
    let address = |address: Option<SocketAddr>| address.map(|address| address.to_string());
    for (flag, path, value) in [
        ("--data-dir", "node.data_dir", flags.data_dir.clone()),
        (
            "--listen-client",
            "listen.client",
            address(flags.listen_client),
        ),
        ("--listen-peer", "listen.peer", address(flags.listen_peer)),
        ("--listen-http", "listen.http", address(flags.listen_http)),
        (
            "--insecure",
            "node.insecure",
            flags.insecure.then(|| "true".into()),
        ),
    ] {
        if let Some(value) = value {
            sources = sources.merge(assignment(format!("flag {flag}"), path, &value));
        }
    }
    Ok(sources)
}

fn file(path: &Path) -> Result<SettingsSource, ConfigError> {
    let name = format!("file {}", path.display());
    let problem = |problem: String| ConfigError(vec![problem]);
    let text = snakepit_proto::text::read(path).map_err(|error| {
        problem(format!(
            "cannot read the settings {name}: {error}; hint: check the path given to --config"
        ))
    })?;
    let mut settings = toml::from_str(&text).map_err(|error| {
        let error = error.to_string();
        problem(format!(
            "{name}: {}; hint: put a [section] header above each group of settings, and quote strings",
            error.trim_end()
        ))
    })?;
    for list in LISTS {
        join_list(&mut settings, list);
    }
    Ok(SettingsSource { name, settings })
}

/// Replaces an array of strings with a comma-separated string.
fn join_list(settings: &mut Value, (section, key): (&str, &str)) {
    if let Value::Dict(_, sections) = settings
        && let Some(Value::Dict(_, section)) = sections.get_mut(section)
        && let Some(value) = section.get_mut(key)
        && let Ok(items) = value.deserialize::<Vec<String>>()
    {
        *value = items.join(",").into();
    }
}

/// Creates a source with a single setting, parsed from text.
pub(crate) fn assignment(source: String, path: &str, text: &str) -> SettingsSource {
    // If the text doesn't parse as the default's type, keep it as a string. Extraction then fails with a clear error.
    let value = match default_value(path) {
        Some(Value::Num(..)) => text.replace('_', "").parse::<Num>().ok().map(Value::from),
        Some(Value::Bool(..)) => text.trim().parse::<bool>().ok().map(Value::from),
        _ => None,
    };
    let value = value.unwrap_or_else(|| text.into());
    // Label names may contain dots.
    let keys: Vec<_> = path.splitn(3, '.').collect();
    let nest = |value, key: &&str| Map::from([(*key, value)]).into();
    SettingsSource {
        name: source,
        settings: keys.iter().rev().fold(value, nest),
    }
}

/// Returns a setting's default, or `None` if there is no such setting.
fn default_value(path: &str) -> Option<Value> {
    Value::serialize(Settings::default()).ok()?.find(path)
}

impl From<figment::Error> for ConfigError {
    fn from(error: figment::Error) -> Self {
        let path = error.path.join(".");
        let origins = error.origins().iter().map(|it| &*it.metadata.name);
        let source = Vec::from_iter(BTreeSet::from_iter(origins)).join(" or ");
        let problem = match &error.kind {
            Kind::UnknownField(name, known) => {
                let distance = |known: &&&str| strsim::levenshtein(known, name);
                let hint = match known.iter().min_by_key(distance) {
                    Some(similar) if distance(&similar) * 2 < name.len() => {
                        format!("did you mean {similar}?")
                    }
                    _ => format!("known names are {}", known.join(", ")),
                };
                format!("unknown setting {path} in {source}; hint: {hint}")
            }
            kind => {
                let hint = match default_value(&path).map(toml::Value::try_from) {
                    Some(Ok(toml::Value::Array(_))) => format!(
                        "; hint: in the settings file, start each {path} with a [[{path}]] header"
                    ),
                    // Its default, 0, would be a misleading example.
                    _ if path == "node.id" => "; hint: write a whole number, like 1".into(),
                    Some(Ok(default)) => format!("; hint: write it like the default, {default}"),
                    _ => String::new(),
                };
                format!("{path} in {source}: {kind}{hint}")
            }
        };
        Self(vec![problem])
    }
}
