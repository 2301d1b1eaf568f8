//! A lock is a requirements file with one line for each package. A package from one of the project's own indexes ends in
//! a comment with uv's option for that index. All others come from whichever index a node uses.

use serde_json::Value as Json;
use snakepit_evidence::{Result, failed};

use crate::archive::{Files, MANIFEST};
use crate::versions::satisfies;

/// One line of a lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Package<'a> {
    /// With its markers and hashes.
    pub requirement: &'a str,
    /// `--index=URL`, `--find-links=URL` or nothing.
    pub origin: &'a str,
}

pub(crate) fn packages(lock: &str) -> impl Iterator<Item = Package<'_>> {
    let lines = lock.lines().filter(|line| !line.starts_with('#'));
    lines.filter(|line| !line.is_empty()).map(|line| {
        let (requirement, origin) = line.split_once("  # ").unwrap_or((line, ""));
        Package {
            requirement,
            origin,
        }
    })
}

/// The name at the start of a requirement, and the rest.
pub(crate) fn split_name(requirement: &str) -> (&str, &str) {
    let end = requirement.find(|it: char| !it.is_ascii_alphanumeric() && !"-_.".contains(it));
    requirement.split_at(end.unwrap_or(requirement.len()))
}

/// A requirement without its markers and hashes, and these.
pub(crate) fn split_conditions(requirement: &str) -> (&str, &str) {
    let ends = [" ;", " --hash"].map(|separator| requirement.find(separator));
    let end = ends.into_iter().flatten().min();
    requirement.split_at(end.unwrap_or(requirement.len()))
}

impl<'a> Package<'a> {
    /// The name and the version, if it comes from an index.
    pub fn pin(self) -> Option<(&'a str, &'a str)> {
        let (name, rest) = split_name(split_conditions(self.requirement).0);
        Some((name, rest.strip_prefix("==")?))
    }

    /// The path in the project, if it comes from there.
    pub fn path(self) -> Option<&'a str> {
        let path = split_conditions(self.requirement).0.strip_prefix("./");
        path.or_else(|| self.origin.split_once("=./").map(|(_, path)| path))
    }

    /// The requirement that its version violates.
    pub fn conflict(self, requirements: &[String]) -> Option<&String> {
        let (name, version) = self.pin()?;
        requirements.iter().find(|requirement| {
            let (required, specifiers) = split_name(requirement);
            required == name && !satisfies(version, specifiers)
        })
    }
}

/// The files at or below a path. The empty path stands for the whole project.
pub(crate) fn files_in<'a>(source: &'a Files, path: &'a str) -> impl Iterator<Item = &'a String> {
    let names = source.keys();
    names.filter(move |name| std::path::Path::new(name).starts_with(path))
}

/// A TOML file of the project. Null if it is missing or invalid.
pub(crate) fn table(source: &Files, path: &str) -> Json {
    let table = source.get(path).map(|file| toml::from_str(file.text()));
    table.and_then(Result::ok).unwrap_or_default()
}

/// Check `requires-python` against a minor version, such as 3.11.
pub(crate) fn check_python(source: &Files, version: &str) -> Result {
    let manifest = table(source, MANIFEST);
    let required = manifest["project"]["requires-python"].as_str();
    let required = required.unwrap_or_default();
    if (0..100).any(|patch| satisfies(&format!("{version}.{patch}"), required)) {
        return Ok(());
    }
    Err(
        failed!("the project requires Python {required}, but the node has Python {version}").hint(
            "change requires-python, or install that version and Snakepit on the nodes and set `python` in [tool.snakepit]",
        ),
    )
}
