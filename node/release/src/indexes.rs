//! The package indexes that a project declares. Nodes must ask these, or a public package could replace a private one.

use std::collections::BTreeMap;
use std::env;
use std::path::Path;

use percent_encoding::percent_decode_str;
use serde_json::Value as Json;

use crate::archive::MANIFEST;
use crate::credentials::without_users;
use crate::git;
use crate::lock::{strings, table_at};
use crate::source::unignored;
use crate::workspace::inside;

/// Starts a line of a lock with the URL of an index whose login is in variables. Nodes of 0.4 skip it as a comment.
pub(crate) const LOGIN: &str = "# login: ";
pub(crate) const INDEX_OPTIONS: [&str; 3] = ["--index-url", "--extra-index-url", "-i"];
pub(crate) const LINK_OPTIONS: [&str; 2] = ["--find-links", "-f"];
pub(crate) const MIRROR_VARIABLES: [&str; 5] = [
    "UV_DEFAULT_INDEX",
    "UV_INDEX",
    "UV_INDEX_URL",
    "UV_EXTRA_INDEX_URL",
    "UV_FIND_LINKS",
];
const PYPI: &str = "https://pypi.org/simple";

pub(crate) struct Index {
    /// uv's option for it.
    pub option: String,
    /// Its URL as declared, if variables supply the login.
    pub login: Option<String>,
}

pub(crate) struct Indexes<'a> {
    /// The project.
    dir: &'a Path,
    by_location: BTreeMap<String, Index>,
}

impl<'a> Indexes<'a> {
    pub fn new(dir: &'a Path) -> Self {
        let by_location = BTreeMap::new();
        Self { dir, by_location }
    }

    /// The index at a URL, or at a path that is relative to `base`.
    pub fn get(&self, base: &Path, url: &str) -> Option<&Index> {
        self.by_location.get(&location(self.dir, base, url))
    }

    pub fn options(&self) -> impl Iterator<Item = &String> {
        self.by_location.values().map(|index| &index.option)
    }

    pub fn add(&mut self, base: &Path, url: &str, is_flat: bool, name: Option<&str>) {
        let key = location(self.dir, base, &expand(url).unwrap_or_else(|| url.into()));
        // Nodes may use a mirror for PyPI.
        // The lock must not have the values of variables, and nodes only expand those of an index.
        if key == PYPI || (is_flat && url.contains("${") && key.contains("://")) {
            return;
        }
        let has_variables = !is_flat && url.contains("${") && key.contains("://");
        let plain = match has_variables {
            true => without_users(url.trim_end_matches('/')),
            false => key.clone(),
        };
        // The name selects the variables that have the credentials.
        let option = match name {
            _ if is_flat => format!("--find-links={plain}"),
            Some(name) => format!("--index={name}={plain}"),
            None => format!("--index={plain}"),
        };
        let login = has_variables.then(|| url.trim_end_matches('/').to_owned());
        self.by_location.insert(key, Index { option, login });
    }

    /// Add those in uv's settings in a folder.
    pub fn add_from_uv(&mut self, folder: &Path) {
        let [manifest, mut uv_toml] =
            [MANIFEST, "uv.toml"].map(|name| table_at(&folder.join(name)));
        // An ignored file may have a personal mirror or token.
        let is_ignored =
            || match git::files(folder, "--others --ignored --exclude-standard uv.toml") {
                Ok(files) => !files.is_empty(),
                Err(_) => {
                    git::root(folder).is_some()
                        && !unignored(folder).contains(&folder.join("uv.toml"))
                }
            };
        if uv_toml.is_object() && is_ignored() {
            uv_toml = Json::Null;
        }
        let settings = [&manifest["tool"]["uv"], &uv_toml];
        for table in settings.into_iter().flat_map(|it| [&it["pip"], it]) {
            for key in ["index-url", "extra-index-url", "find-links"] {
                strings(&table[key])
                    .for_each(|url| self.add(folder, url, key == "find-links", None));
            }
            self.add_named(folder, &table["index"]);
        }
    }

    /// Add those in an array of tables with a `name` and a `url`, which both uv and Poetry have.
    pub fn add_named(&mut self, folder: &Path, tables: &Json) {
        for index in tables.as_array().into_iter().flatten() {
            let (is_flat, name) = (index["format"] == "flat", index["name"].as_str());
            strings(&index["url"]).for_each(|url| self.add(folder, url, is_flat, name));
        }
    }

    pub fn add_from_requirements(&mut self, text: &str) {
        options(text, &INDEX_OPTIONS).for_each(|url| self.add(self.dir, url, false, None));
        options(text, &LINK_OPTIONS).for_each(|url| self.add(self.dir, url, true, None));
    }
}

/// Whether this machine's environment names the index as a mirror.
pub(crate) fn is_mirror(url: &str) -> bool {
    let mut mirrors = ["UV_DEFAULT_INDEX", "UV_INDEX_URL"]
        .into_iter()
        .flat_map(env::var);
    mirrors.any(|it| without_users(it.trim_end_matches('/')) == url.trim_end_matches('/'))
}

/// Replace each `${NAME}`, as pip does. `None` if a variable is not set.
pub(crate) fn expand(url: &str) -> Option<String> {
    let mut parts = url.split("${");
    let mut expanded = parts.next()?.to_owned();
    for part in parts {
        let (name, rest) = part.split_once('}')?;
        let value = env::var(name)
            .ok()
            .filter(|_| !name.starts_with("SNAKEPIT_"))?;
        expanded.extend([&value, rest]);
    }
    Some(expanded)
}

/// One spelling for a URL, or for a path that is relative to `base`. A path in the project `dir` starts with `./`.
pub(crate) fn location(dir: &Path, base: &Path, text: &str) -> String {
    let path = match text.strip_prefix("file:") {
        Some(url) => percent_decode_str(url.strip_prefix("//").unwrap_or(url)).decode_utf8_lossy(),
        None if text.contains("://") => return without_users(text.trim_end_matches('/')),
        None => text.into(),
    };
    let path = base.join(path.replace("${PROJECT_ROOT}", "."));
    match inside(dir, &path) {
        Some(relative) => format!("./{relative}"),
        None => path.components().as_path().display().to_string(),
    }
}

/// The values of these options in a requirements file.
pub(crate) fn options<'a>(text: &'a str, names: &'a [&str]) -> impl Iterator<Item = &'a str> {
    text.lines().filter_map(|line| {
        let value = names.iter().find_map(|it| line.trim().strip_prefix(it))?;
        let value = value.split(" #").next()?;
        Some(value.trim_matches([' ', '=', '"', '\'']))
    })
}
