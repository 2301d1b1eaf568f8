//! The settings in `[tool.snakepit]` that select what a release contains.

use std::path::Path;

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use serde::Deserialize;
use snakepit_report::{Result, failed};

use crate::archive::MANIFEST;
use crate::lock::table_at;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Selection {
    pub include: Vec<String>,
    pub exclude: Vec<String>,
    pub extras: Vec<String>,
}

impl Selection {
    pub fn read(dir: &Path) -> Result<Self> {
        let settings = &table_at(&dir.join(MANIFEST))["tool"]["snakepit"];
        let selection = Option::<Self>::deserialize(settings).map_err(|error| {
            failed!("{MANIFEST}: include, exclude and extras must be lists of strings: {error}")
        });
        Ok(selection?.unwrap_or_default())
    }

    /// Whether `include` has exactly this path. Only that overrides the checks for secrets, so that including a folder
    /// doesn't publish the `.env` in it.
    pub fn names(&self, path: &str) -> bool {
        self.include.iter().any(|it| trim(it) == path)
    }
}

/// Patterns in the syntax of `.gitignore`.
pub(crate) struct Patterns(Gitignore);

impl Patterns {
    pub fn new(patterns: &[String]) -> Result<Self> {
        let invalid = |error| failed!("{MANIFEST}: invalid include or exclude: {error}");
        let mut builder = GitignoreBuilder::new(".");
        for pattern in patterns {
            // Git would never match a leading `./`.
            let line = pattern.strip_prefix('.').filter(|it| it.starts_with('/'));
            let line = line.unwrap_or(pattern);
            builder.add_line(None, line).map_err(invalid)?;
        }
        Ok(Self(builder.build().map_err(invalid)?))
    }

    pub fn matches(&self, path: &str, is_dir: bool) -> bool {
        self.0.matched_path_or_any_parents(path, is_dir).is_ignore()
    }
}

fn trim(path: &str) -> &str {
    path.trim_start_matches("./").trim_matches('/')
}
