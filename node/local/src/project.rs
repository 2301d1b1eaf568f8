//! Reads a project: a folder whose `pyproject.toml` has the settings of one pool in `[tool.snakepit]`.

use std::fs;
use std::path::Path;

use serde_json::{Map, Value as Json, json};
use snakepit_proto::{pool_defaults, text};
use snakepit_report::{Error, Result, failed};

/// The file that defines a project.
pub const MANIFEST: &str = "pyproject.toml";
/// The secrets of a project on the developer's machine.
pub const ENV_FILE: &str = ".env";
/// These decide what a release contains, and are no settings of its pool.
const RELEASE_SETTINGS: [&str; 3] = ["include", "exclude", "extras"];
/// Has the pool of an unpacked release whose manifest has no name.
const UNPACKED_NAME: &str = ".snakepit-release/name";
const NAME_BYTES_MAX: usize = 64;
/// The default of `slots`, and its maximum.
const SLOTS: usize = 100;
const SLOTS_MAX: usize = 1024;
/// With these settings, the user has decided how many workers there are, or where, or has relied on their slots.
const CAPACITY_SETTINGS: [&str; 4] = ["size", "placement", "served_by", "credits_per_slot"];
const EXAMPLE: &str = "add the table [tool.snakepit], with a line such as adapter = \"my_tools\"";

/// The pool that a project defines. Its settings don't depend on the machine or on the location of the project.
#[derive(Clone, Debug, PartialEq)]
pub struct Project {
    /// The name of the pool.
    pub name: String,
    /// The user's settings, plus the defaults for projects. Nodes validate them.
    pub settings: Map<String, Json>,
    /// Whether `slots` is the user's, and not the default.
    pub sets_slots: bool,
}

impl Project {
    /// Read the project in a folder.
    pub fn read(dir: &Path) -> Result<Self> {
        let path = dir.join(MANIFEST);
        let text = text::read(&path).map_err(Error::file("read", &path))?;
        Self::parse(&text, dir).map_err(|error| error.context(MANIFEST))
    }

    /// Make sure that a release that was unpacked into `dir` deploys to its original pool, whatever `dir` is called.
    pub fn keep_name(dir: &Path, pool: &str) -> Result {
        let text = text::read(dir.join(MANIFEST)).unwrap_or_default();
        let manifest = toml::from_str(&text).unwrap_or_default();
        if declared_name(&manifest).is_some() {
            return Ok(());
        }
        let path = dir.join(UNPACKED_NAME);
        fs::write(&path, pool).map_err(Error::file("write", &path))
    }

    fn parse(text: &str, dir: &Path) -> Result<Self> {
        let manifest: Json =
            toml::from_str(text).map_err(|error| Error::failed(error.to_string().trim_end()))?;
        let poetry = &manifest["tool"]["poetry"];
        let name = declared_name(&manifest).or_else(|| default_name(dir));
        let name = name.ok_or_else(|| {
            failed!("the project has no name, and that of its directory can't be used for a pool")
                .hint(match poetry.is_object() {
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
            sets_slots: settings.contains_key("slots"),
            settings: with_defaults(settings),
        })
    }

    /// Divide a machine's processors among the workers of its nodes, unless the user has chosen a capacity. Each node keeps
    /// its total of slots. Returns the new `size` and `slots`, if they differ from the defaults.
    pub fn divide_workers(&mut self, processors: usize, nodes: usize) -> Option<(usize, usize)> {
        let is_set = |name: &&str| self.settings.contains_key(*name);
        // In the other modes, a worker runs one sync tool at a time, so more slots can't replace it.
        let has_threads = (self.settings.get("concurrency")).is_some_and(|mode| mode == "thread");
        if self.sets_slots || CAPACITY_SETTINGS.iter().any(is_set) || !has_threads {
            return None;
        }
        let total = processors * SLOTS;
        let size = processors.div_ceil(nodes).max(total.div_ceil(SLOTS_MAX));
        let slots = total.div_ceil(size);
        (size < processors).then(|| {
            self.settings.insert("size".into(), json!(size));
            self.settings.insert("slots".into(), json!(slots));
            (size, slots)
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

fn declared_name(manifest: &Json) -> Option<String> {
    let poetry = manifest["tool"]["poetry"]["name"].as_str();
    let name = manifest["project"]["name"].as_str().or(poetry);
    name.map(str::to_owned)
}

/// The name of the project's directory, reduced to what a pool name allows.
fn default_name(dir: &Path) -> Option<String> {
    let original = match fs::read_to_string(dir.join(UNPACKED_NAME)) {
        Ok(name) => name,
        Err(_) => dir.canonicalize().ok()?.file_name()?.display().to_string(),
    };
    let words = original.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    let mut name = words.join("-");
    name.truncate(NAME_BYTES_MAX);
    (!name.is_empty()).then(|| name.trim_end_matches('-').to_owned())
}

fn with_defaults(mut settings: Map<String, Json>) -> Map<String, Json> {
    let is_serial = settings
        .get("concurrency")
        .is_some_and(|mode| mode == "process");
    let own_defaults = [
        ("slots", json!(if is_serial { 1 } else { SLOTS })),
        ("instance", json!("prefer_worker")),
    ];
    for (name, value) in own_defaults.into_iter().chain(pool_defaults::all()) {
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
        let project = Project::parse(&text, Path::new("/")).unwrap();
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
    fn nodes_on_one_machine_divide_the_workers_and_keep_the_slots() {
        let divide = |line: &str, processors, nodes| {
            let text = format!("[project]\nname = 'a'\n[tool.snakepit]\nadapter = 'm'\n{line}");
            let mut project = Project::parse(&text, Path::new("/")).unwrap();
            let mut expected = project.settings.clone();
            let divided = project.divide_workers(processors, nodes);
            if let Some((size, slots)) = divided {
                expected.extend([("size".into(), json!(size)), ("slots".into(), json!(slots))]);
            }
            assert_eq!(project.settings, expected);
            divided
        };
        assert_eq!(divide("", 2, 3), Some((1, 200)));
        assert_eq!(divide("concurrency = 'thread'", 8, 3), Some((3, 267)));
        assert_eq!(divide("", 12, 20), Some((2, 600)));
        assert_eq!((divide("", 8, 1), divide("", 1, 3)), (None, None));
        for line in [
            "size = 8",
            "slots = 100",
            "concurrency = 'process'",
            "concurrency = 'asyncio'",
            "placement.gpu = '*'",
            "served_by = 'fleet'",
            "credits_per_slot = 600",
        ] {
            assert_eq!(divide(line, 8, 3), None, "{line}");
        }
    }

    #[test]
    fn poetry_names_a_project_too() {
        let text = "tool.poetry.name = 'a'\ntool.snakepit = {adapter = 'm', extras = ['x']}";
        let project = Project::parse(text, Path::new("/")).unwrap();
        assert_eq!(project.name, "a");
        assert!(!project.settings.contains_key("extras"));
    }

    #[test]
    fn a_project_without_a_name_takes_that_of_its_directory_or_release() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("my_shop v1.2 (copy)");
        fs::create_dir_all(dir.join(".snakepit-release")).unwrap();
        fs::write(dir.join(MANIFEST), "tool.snakepit.adapter = 'm'").unwrap();
        let name = || {
            Project::read(&dir.join(".snakepit-release/.."))
                .unwrap()
                .name
        };
        assert_eq!(name(), "my_shop-v1-2-copy");
        Project::keep_name(&dir, "shop").unwrap();
        assert_eq!(name(), "shop");
    }

    #[test]
    fn an_invalid_project_says_what_is_missing() {
        for (text, expected) in [
            ("[project", "line 1"),
            ("project = 1", "has no name"),
            ("[project]\nname = 'a'", "[tool.snakepit]"),
            ("[project]\nname = 'a'\n[tool.snakepit]", "no adapter"),
        ] {
            let error = Project::parse(text, Path::new("/"))
                .unwrap_err()
                .to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
