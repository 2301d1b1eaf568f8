//! Reads a project: a folder whose `pyproject.toml` has the settings of one pool in `[tool.snakepit]`.

use std::fs;
use std::path::Path;

use serde_json::{Map, Value as Json, json};
use snakepit_report::format::without_byte_order_mark;
use snakepit_report::{Error, Result, failed};

/// The file that defines a project.
pub const MANIFEST: &str = "pyproject.toml";
/// The secrets of a project on the developer's machine.
pub const ENV_FILE: &str = ".env";
/// These decide what a release contains, and are no settings of its pool.
const RELEASE_SETTINGS: [&str; 3] = ["include", "exclude", "extras"];
const EXAMPLE: &str = "add the table [tool.snakepit], with a line such as adapter = \"my_tools\"";

/// The pool that a project defines. It doesn't depend on the machine or on the location of the project.
#[derive(Clone, Debug, PartialEq)]
pub struct Project {
    /// The name of the pool.
    pub name: String,
    /// The user's settings, plus the defaults for projects. Nodes validate them.
    pub settings: Map<String, Json>,
}

impl Project {
    /// Read the project in a folder.
    pub fn read(dir: &Path) -> Result<Self> {
        let path = dir.join(MANIFEST);
        let text = fs::read_to_string(&path).map_err(Error::file("read", &path))?;
        Self::parse(&text).map_err(|error| error.context(MANIFEST))
    }

    fn parse(text: &str) -> Result<Self> {
        let manifest: Json = toml::from_str(without_byte_order_mark(text))
            .map_err(|error| Error::failed(error.to_string().trim_end()))?;
        let poetry = &manifest["tool"]["poetry"];
        let name = manifest["project"]["name"]
            .as_str()
            .or(poetry["name"].as_str());
        let name = name.ok_or_else(|| {
            failed!("the project has no name").hint(match poetry.is_object() {
                true => "set `name` in the table [tool.poetry]",
                false => "set `name` and `version` in the table [project]",
            })
        })?;
        let settings = manifest["tool"]["snakepit"].as_object();
        let settings = settings.filter(|settings| settings.contains_key("adapter"));
        let settings = settings.ok_or_else(|| failed!("no adapter is set").hint(EXAMPLE))?;
        let mut settings = settings.clone();
        settings.retain(|name, _| !RELEASE_SETTINGS.contains(&&**name));
        Ok(Self {
            // Python treats both characters alike, and pool names have no dots.
            name: name.replace('.', "-"),
            settings: with_defaults(settings),
        })
    }

    /// Whether the adapter is in the subfolder `src` of the project, which then belongs on Python's path.
    pub fn has_src_layout(&self, dir: &Path) -> bool {
        let adapter = self.settings["adapter"].as_str().unwrap_or_default();
        let module = adapter.split(['.', ':']).next().unwrap_or_default();
        let path = dir.join("src").join(module);
        path.is_dir() || path.with_extension("py").is_file()
    }
}

fn with_defaults(mut settings: Map<String, Json>) -> Map<String, Json> {
    let is_serial = settings
        .get("concurrency")
        .is_some_and(|mode| mode == "process");
    for (name, value) in [
        ("slots", json!(if is_serial { 1 } else { 100 })),
        ("instance", json!("prefer_worker")),
        ("cancel_grace_ms", json!(30_000)),
        // The packaged service, manifest and Compose file allow this much.
        ("drain_timeout_ms", json!(300_000)),
        ("typed_results", json!(true)),
    ] {
        settings.entry(name).or_insert(value);
    }
    if settings["slots"] != 1 {
        settings.entry("concurrency").or_insert(json!("thread"));
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(lines: &str) -> Json {
        let text = format!("[project]\nname = 'a.b'\n[tool.snakepit]\nadapter = 'm'\n{lines}");
        let project = Project::parse(&text).unwrap();
        assert_eq!(project.name, "a-b");
        project.settings.into()
    }

    #[test]
    fn the_settings_of_a_project_override_its_defaults() {
        let expected = json!({
            "adapter": "m", "slots": 100, "concurrency": "thread", "instance": "prefer_worker",
            "cancel_grace_ms": 30_000, "drain_timeout_ms": 300_000, "typed_results": false, "env": {"A": "1"},
        });
        assert_eq!(settings("typed_results = false\nenv.A = '1'"), expected);
        for (line, slots, concurrency) in [
            ("slots = 1", 1, Json::Null),
            ("slots = 8", 8, json!("thread")),
            ("concurrency = 'process'", 1, json!("process")),
            ("concurrency = 'asyncio'", 100, json!("asyncio")),
        ] {
            let settings = settings(line);
            assert_eq!(settings["slots"], slots, "{line}");
            assert_eq!(settings["concurrency"], concurrency, "{line}");
        }
    }

    #[test]
    fn poetry_names_a_project_too() {
        let text = "tool.poetry.name = 'a'\ntool.snakepit = {adapter = 'm', extras = ['x']}";
        let project = Project::parse(text).unwrap();
        assert_eq!(project.name, "a");
        assert!(!project.settings.contains_key("extras"));
    }

    #[test]
    fn an_invalid_project_says_what_is_missing() {
        for (text, expected) in [
            ("[project", "line 1"),
            ("project = 1", "has no name"),
            ("[project]\nname = 'a'", "[tool.snakepit]"),
            ("[project]\nname = 'a'\n[tool.snakepit]", "no adapter"),
        ] {
            let error = Project::parse(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
