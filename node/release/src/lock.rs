//! A lock is a requirements file with one line for each package. A package from one of the project's own indexes ends in
//! a comment with uv's option for that index. All others come from whichever index a node uses.

use std::path::Path;

use serde_json::Value as Json;
use snakepit_report::{Result, failed};

use crate::archive::Files;
use crate::versions::{allows_python, satisfies};

/// Nodes bring their own runtime, and packages with these names on an index are not ours.
pub(crate) const OWN_NAMES: [&str; 3] = ["snakepit", "snakepit-cluster", "snakepit-server"];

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

/// The exact versions in a requirements file, as the lines of a lock.
pub(crate) fn pins(requirements: &str) -> String {
    let text = requirements.replace('\r', "");
    let text = text.replace("\\\n", " ");
    let pins = text.lines().filter_map(|line| {
        let (name, rest) = split_name(line.split('#').next()?.trim());
        let rest = match rest.trim_start().strip_prefix('[') {
            Some(extras) => extras.split_once(']')?.1,
            None => rest,
        };
        let rest = rest.trim_start().strip_prefix("==")?.trim_start();
        let (version, conditions) =
            rest.split_at(rest.find([' ', '\t', ';']).unwrap_or(rest.len()));
        let line = format!("{}=={version} {}", normal_name(name), conditions.trim());
        // This rules out ranges and placeholders, and rulers such as `=====`.
        let is_exact = !name.is_empty()
            && version
                .trim_start_matches(['=', 'v'])
                .starts_with(|it: char| it.is_ascii_digit())
            && !version.contains(['*', ','])
            && !version.ends_with(".x");
        is_exact.then(|| format!("{}\n", line.trim_end()))
    });
    pins.collect()
}

/// The spelling of a name by which it is compared.
pub(crate) fn normal_name(name: &str) -> String {
    name.to_ascii_lowercase().replace(['_', '.'], "-")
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
            required == name && !satisfies(version.trim_start_matches('='), specifiers)
        })
    }
}

/// The files at or below a path. The empty path stands for the whole project.
pub(crate) fn files_in<'a>(source: &'a Files, path: &'a str) -> impl Iterator<Item = &'a String> {
    let names = source.keys();
    names.filter(move |name| Path::new(name).starts_with(path))
}

/// A TOML file of the project. Null if it is missing or invalid.
pub(crate) fn table(source: &Files, path: &str) -> Json {
    let table = source.get(path).map(|file| toml::from_str(&file.text()));
    table.and_then(Result::ok).unwrap_or_default()
}

/// A TOML file on disk. Null if it is missing or invalid.
pub(crate) fn table_at(path: &Path) -> Json {
    let text = snakepit_proto::text::read(path).unwrap_or_default();
    toml::from_str(&text).unwrap_or_default()
}

/// The items of an array, if it is one.
pub(crate) fn entries(value: &Json) -> impl Iterator<Item = &Json> {
    value.as_array().into_iter().flatten()
}

/// A string, or the strings in an array.
pub(crate) fn strings(value: &Json) -> impl Iterator<Item = &str> {
    entries(value).chain([value]).filter_map(Json::as_str)
}

/// Check the Python versions that a project allows against a minor version, such as 3.11.
pub(crate) fn check_python(required: &str, version: &str) -> Result {
    let is_allowed = allows_python(required, version).ok_or_else(|| {
        failed!("the project requires Python {required}, which is not a valid version specifier")
            .hint("write requires-python like \">=3.11\"")
    })?;
    if is_allowed {
        return Ok(());
    }
    Err(
        failed!("the project requires Python {required}, but the node has Python {version}").hint(
            "change requires-python, or install that version and Snakepit on the nodes and name it in their SNAKEPIT_PYTHON; or set `python` in [tool.snakepit], and override that with `snakepit dev --python`",
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pins_are_read_as_people_and_tools_write_them() {
        let text = "A_b[x] == 1.0;os_name=='nt' \\\r\n  --hash=h\r\n  # via c==1\n-e .\nd>=1\ne==1.*\nf==2 # why\n=====\ng==${G}\nh==1.x";
        let pins = pins(text);
        let pins: Vec<_> = packages(&pins).filter_map(Package::pin).collect();
        assert_eq!(pins, [("a-b", "1.0"), ("f", "2")]);
    }

    proptest::proptest! {
        #[test]
        fn pins_are_their_own_pins(text in r"([aé\[\]; #1\n]|==){0,20}") {
            let once = pins(&text);
            proptest::prop_assert_eq!(pins(&once).lines().count(), once.lines().count());
        }
    }
}
