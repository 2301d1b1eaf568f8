//! Locks a project's dependencies with uv, on the machine that deploys.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value as Json;
use snakepit_evidence::format::without_byte_order_mark;
use snakepit_evidence::{Error, Result, failed};
use tokio::process::Command;

use crate::archive::{Files, LOCK, MANIFEST};
use crate::lock::{self, Package, packages, split_conditions, split_name};
use crate::{credentials, fingerprint, programs};

const UV_LOCK: &str = "uv.lock";
const REQUIREMENTS: &str = "requirements.txt";
/// Nodes bring their own runtime, and packages with these names on an index are not ours.
const OWN_NAMES: [&str; 3] = ["snakepit", "snakepit-cluster", "snakepit-server"];
/// uv's settings, and files that describe a path dependency.
const METADATA_ENDINGS: [&str; 6] = [
    "uv.toml",
    "/pyproject.toml",
    "setup.py",
    "setup.cfg",
    ".whl",
    ".tar.gz",
];
const MIRROR_VARIABLES: [&str; 5] = [
    "UV_DEFAULT_INDEX",
    "UV_INDEX",
    "UV_INDEX_URL",
    "UV_EXTRA_INDEX_URL",
    "UV_FIND_LINKS",
];

/// The nodes for which dependencies are locked.
#[derive(Clone, Debug, Default)]
pub struct Target {
    /// Their oldest Python, such as `3.11`.
    pub python_version: String,
    /// What their runtime requires.
    pub requirements: Vec<String>,
    /// The lock of the previous release, whose versions are kept where possible. Empty if there is none.
    pub previous_lock: String,
}

struct Project<'a> {
    dir: &'a Path,
    source: &'a Files,
    manifest: Json,
    /// The files that list dependencies, including those that are not packed.
    lists: BTreeMap<String, String>,
    /// Whether a list includes a file outside the project.
    includes_outside: bool,
}

/// The lock for a project. `dir` is canonical.
pub(crate) async fn lock(dir: &Path, source: &Files, target: &Target) -> Result<String> {
    lock::check_python(source, &target.python_version)?;
    let project = Project::read(dir, source)?;
    let header = format!("# Locked by Snakepit from {}\n", project.inputs(target));
    // A release that was unpacked here has brought its own lock.
    let unpacked = fs::read_to_string(dir.join(LOCK)).unwrap_or_default();
    let earlier = [&unpacked, &target.previous_lock];
    // The header doesn't cover these sources of dependencies.
    let is_covered = !project.includes_outside && !project.is_dynamic();
    let is_current = |lock: &str| is_covered && lock.starts_with(&header);
    let lock = match earlier.iter().find(|lock| is_current(lock)) {
        Some(lock) => (*lock).clone(),
        None => {
            let seed = earlier[usize::from(unpacked.is_empty())];
            header + &project.normalize(&project.resolve(target, seed).await?)?
        }
    };
    check(&lock, source, target).map(|()| lock)
}

fn check(lock: &str, source: &Files, target: &Target) -> Result {
    credentials::check("the locked dependencies", lock)?;
    for package in packages(lock) {
        if let Some(path) = package.path()
            && lock::files_in(source, path).next().is_none()
        {
            return Err(failed!("the path dependency {path} would not be packed")
                .hint("check that no .gitignore excludes it"));
        }
        // A package can have several versions, for different platforms.
        let conflicts = |other: Package<'_>| other.conflict(&target.requirements).is_some();
        if let Some(required) = package.conflict(&target.requirements)
            && let Some((name, version)) = package.pin()
            && (packages(lock).filter(|it| it.pin().is_some_and(|pin| pin.0 == name)))
                .all(conflicts)
        {
            return Err(failed!(
                "the project locks {name} {version}, but Snakepit's workers need {required}"
            )
            .hint(format!(
                "run `uv add '{required}'`; if another package pins {name}, upgrade or replace that one, which `uv tree --invert --package {name}` finds"
            )));
        }
    }
    Ok(())
}

impl<'a> Project<'a> {
    fn read(dir: &'a Path, source: &'a Files) -> Result<Self> {
        let (mut lists, mut includes_outside) = (BTreeMap::<String, String>::new(), false);
        let mut unread = vec![UV_LOCK.to_owned(), REQUIREMENTS.to_owned()];
        while let Some(name) = unread.pop() {
            let Ok(bytes) = fs::read(dir.join(&name)) else {
                continue;
            };
            // Without its zeros, UTF-16 from PowerShell reads as ASCII.
            let text = String::from_utf8_lossy(&bytes).replace(['\0', '\u{fffd}'], "");
            if source.contains_key(&name) {
                credentials::check(&name, &text)?;
            }
            let folder = Path::new(&name).parent().unwrap_or(dir);
            let included = options(&text, &["--requirement", "--constraint", "-r", "-c"]);
            let included: Vec<_> = included
                .map(|path| inside(dir, &folder.join(path)))
                .collect();
            includes_outside |= included.contains(&None);
            let included = included.into_iter().flatten();
            unread.extend(included.filter(|it| *it != name && !lists.contains_key(it)));
            lists.insert(name, text);
        }
        lists.extend(workspace_lock(dir).map(|text| (UV_LOCK.to_owned(), text)));
        let manifest = lock::table(source, MANIFEST);
        Ok(Self {
            dir,
            source,
            manifest,
            lists,
            includes_outside,
        })
    }

    /// Whether the build backend computes the dependencies.
    fn is_dynamic(&self) -> bool {
        strings(&self.manifest["project"]["dynamic"]).any(|field| field == "dependencies")
    }

    /// Whether a packed `requirements.txt` names packages that nodes lack, or includes a file.
    fn has_requirements(&self) -> bool {
        let text = self.lists.get(REQUIREMENTS).map_or("", String::as_str);
        let mut names = without_byte_order_mark(text)
            .lines()
            .map(|it| split_name(it.trim()).0);
        self.source.contains_key(REQUIREMENTS)
            && names.any(|name| {
                let is_package =
                    name.starts_with(char::is_alphanumeric) && !OWN_NAMES.contains(&name);
                is_package || name == "-r" || name == "--requirement"
            })
    }

    /// A fingerprint of everything that the lock depends on, except for the indexes.
    fn inputs(&self, target: &Target) -> String {
        let mut manifest = self.manifest.clone();
        let mut remove = |table: &str, key: &str| {
            let table = manifest.get_mut(table).and_then(Json::as_object_mut);
            table.map(|table| table.remove(key));
        };
        remove("tool", "snakepit");
        if !self.lists.contains_key(UV_LOCK) {
            remove("project", "version");
        }
        let manifest = manifest.to_string();
        let texts = [&manifest, &target.python_version].into_iter();
        let texts = texts.chain(&target.requirements).chain(self.lists.values());
        let is_metadata = |name: &str| METADATA_ENDINGS.iter().any(|it| name.ends_with(it));
        let files = self.source.iter().filter(|(name, _)| is_metadata(name));
        let files = files.flat_map(|(name, file)| [name.as_bytes(), &file.bytes]);
        fingerprint(texts.map(String::as_bytes).chain(files))
    }

    /// A requirements file from uv.
    async fn resolve(&self, target: &Target, seed: &str) -> Result<String> {
        let project = &self.manifest["project"];
        let is_declared = project["dependencies"].get(0).is_some() || self.is_dynamic();
        let input = if self.lists.contains_key(UV_LOCK) {
            if !is_declared && self.has_requirements() {
                return Err(failed!(
                    "{REQUIREMENTS} would be ignored, because {UV_LOCK} exists, and {MANIFEST} declares no dependencies"
                )
                .hint("run `uv add -r requirements.txt`, or delete one of uv.lock and requirements.txt"));
            }
            return self.export().await;
        } else if is_declared {
            MANIFEST
        } else if self.lists.contains_key(REQUIREMENTS) {
            REQUIREMENTS
        } else {
            return Ok(String::new());
        };
        let mut uv = self.uv().await?;
        uv.args(["pip", "compile", input, "--universal", "--generate-hashes"]);
        uv.args(["--emit-index-annotation", "--no-annotate", "--no-header"]);
        uv.args(["--strip-extras", "--python-version", &target.python_version]);
        let pins = packages(seed).filter_map(Package::pin);
        let pins: Vec<_> = pins.map(|(name, it)| format!("{name}=={it}")).collect();
        let scratch = tempfile::tempdir().map_err(Error::file("create", &std::env::temp_dir()))?;
        // uv prefers the versions that it finds in the output file.
        for (option, name, lines) in [
            ("--output-file", "lock.txt", pins.join("\n")),
            (
                "--constraints",
                "runtime.txt",
                target.requirements.join("\n"),
            ),
            ("--excludes", "excludes.txt", OWN_NAMES.join("\n")),
        ] {
            let path = scratch.path().join(name);
            fs::write(&path, lines).map_err(Error::file("write", &path))?;
            uv.arg(option).arg(path);
        }
        programs::run(uv).await.map_err(|mut error| {
            let mut needs = target.requirements.iter();
            if let Some(it) = needs.find(|it| error.message.contains(split_name(it).0)) {
                error = error.hint(format!("Snakepit's workers need {it}"));
            }
            error.after(&format!("cannot resolve the dependencies in {input}"))
        })
    }

    async fn export(&self) -> Result<String> {
        let export = async |hidden: &[&str]| {
            let mut uv = self.uv().await?;
            // Offline, an outdated lock fails without asking an index for anything.
            uv.args(["export", "--locked", "--offline", "--no-default-groups"]);
            uv.args(["--no-emit-project", "--no-annotate", "--no-header"]);
            uv.args(OWN_NAMES.map(|name| format!("--prune={name}")));
            // This overrides `.python-version`.
            let python = self.manifest["project"]["requires-python"].as_str();
            uv.args(["--python", python.unwrap_or("3")]);
            for name in hidden {
                uv.env_remove(name);
            }
            programs::run(uv).await
        };
        // To uv, a lock that was made without this machine's mirror is outdated.
        let exported = match export(&[]).await {
            Err(error) => export(&MIRROR_VARIABLES).await.map_err(|_| error),
            exported => exported,
        };
        exported.map_err(|error| {
            let is_outdated = ["--locked", "network", "No solution"];
            match is_outdated.iter().any(|it| error.message.contains(it)) {
                true => failed!("{UV_LOCK} is out of date").hint("run `uv lock`"),
                false => error.after(&format!("cannot read {UV_LOCK}")),
            }
        })
    }

    async fn uv(&self) -> Result<Command> {
        let python = std::env::var_os("SNAKEPIT_PYTHON").filter(|python| !python.is_empty());
        let python = PathBuf::from(python.unwrap_or_else(|| "python3".into()));
        let mut uv = programs::command(programs::find_uv(&python).await?);
        uv.current_dir(self.dir);
        Ok(uv)
    }

    /// Turn uv's output into the lines of a lock, which name nothing that belongs to this machine.
    fn normalize(&self, output: &str) -> Result<String> {
        let (indexes, mut lock) = (self.indexes(), String::new());
        let uv_lock = self.lists.get(UV_LOCK).map(|text| toml::from_str(text));
        let uv_lock: Json = uv_lock.and_then(Result::ok).unwrap_or_default();
        let locked = uv_lock["package"].as_array().map_or(&[][..], Vec::as_slice);
        let output = output
            .replace(" \\\n    ", " ")
            .replace("\n    # from", "  #");
        for package in packages(&output) {
            let requirement = package.requirement.trim_start_matches("-e ");
            let (what, conditions) = split_conditions(requirement);
            let location = what.split_once(" @ ").map_or(what, |(_, it)| it);
            if what.starts_with('-') {
                // uv's settings can add options, which may name this machine's mirror.
                continue;
            } else if let Some((name, version)) = package.pin() {
                let entry =
                    (locked.iter()).find(|it| it["name"] == name && it["version"] == version);
                let registry = entry.and_then(|it| it["source"]["registry"].as_str());
                let origin = indexes.get(&self.location(registry.unwrap_or(package.origin)));
                let comment = origin.map_or(String::new(), |option| format!("  # {option}"));
                let _ = writeln!(lock, "{requirement}{comment}");
            } else if location.contains("://") && !location.starts_with("file:") {
                let _ = writeln!(lock, "{requirement}");
            } else {
                let path = self.location(location);
                if !path.starts_with("./") {
                    return Err(failed!("the path dependency {location} is outside the project")
                        .hint("move it into the project, or publish it to an index or a Git repository"));
                } else if path != "./" {
                    let _ = writeln!(lock, "{path}{conditions}");
                }
            }
        }
        Ok(lock)
    }

    /// The indexes that packed files declare: their locations, and uv's option for each.
    fn indexes(&self) -> BTreeMap<String, String> {
        let mut indexes = BTreeMap::new();
        let mut add = |url: &str, is_flat: bool, name: Option<&str>| {
            let url = self.location(url);
            // The name selects the variables that have the credentials.
            let option = match name {
                _ if is_flat => format!("--find-links={url}"),
                Some(name) => format!("--index={name}={url}"),
                None => format!("--index={url}"),
            };
            indexes.insert(url, option);
        };
        let uv_toml = lock::table(self.source, "uv.toml");
        let settings = [&self.manifest["tool"]["uv"], &uv_toml];
        for table in settings.into_iter().flat_map(|it| [&it["pip"], it]) {
            for key in ["index-url", "extra-index-url", "find-links"] {
                strings(&table[key]).for_each(|url| add(url, key == "find-links", None));
            }
            for index in table["index"].as_array().into_iter().flatten() {
                let (is_flat, name) = (index["format"] == "flat", index["name"].as_str());
                strings(&index["url"]).for_each(|url| add(url, is_flat, name));
            }
        }
        let packed = self.lists.iter();
        for (_, text) in packed.filter(|(name, _)| self.source.contains_key(*name)) {
            options(text, &["--index-url", "--extra-index-url", "-i"])
                .for_each(|url| add(url, false, None));
            options(text, &["--find-links", "-f"]).for_each(|url| add(url, true, None));
        }
        // Nodes may use a mirror for it.
        indexes.remove("https://pypi.org/simple");
        indexes
    }

    /// One spelling for a URL or path. A path in the project starts with `./`.
    fn location(&self, text: &str) -> String {
        let path = match text.strip_prefix("file:") {
            Some(url) => percent_decoded(url.strip_prefix("//").unwrap_or(url)),
            None if text.contains("://") => {
                return credentials::without_users(text.trim_end_matches('/'));
            }
            None => text.to_owned(),
        };
        let path = PathBuf::from(path.replace("${PROJECT_ROOT}", "."));
        match inside(self.dir, &path) {
            Some(relative) => format!("./{relative}"),
            None => self
                .dir
                .join(path)
                .components()
                .as_path()
                .display()
                .to_string(),
        }
    }
}

/// The lock of the uv workspace in a parent folder, if `dir` is one of its members.
fn workspace_lock(dir: &Path) -> Option<String> {
    dir.ancestors().skip(1).find_map(|root| {
        let text = fs::read_to_string(root.join(UV_LOCK)).ok()?;
        let lock: Json = toml::from_str(&text).ok()?;
        let is_member = lock["package"].as_array()?.iter().any(|package| {
            let source = &package["source"];
            let mut paths = strings(&source["editable"]).chain(strings(&source["virtual"]));
            paths.any(|path| root.join(path) == dir)
                && strings(&lock["manifest"]["members"]).any(|name| package["name"] == name)
        });
        is_member.then_some(text)
    })
}

/// The path relative to `dir`, if it exists in there.
fn inside(dir: &Path, path: &Path) -> Option<String> {
    let path = dir.join(path).canonicalize().ok()?;
    Some(path.strip_prefix(dir).ok()?.to_str()?.to_owned())
}

/// The values of these options in a requirements file.
fn options<'a>(text: &'a str, names: &'a [&str]) -> impl Iterator<Item = &'a str> {
    without_byte_order_mark(text).lines().filter_map(|line| {
        let value = names.iter().find_map(|it| line.trim().strip_prefix(it))?;
        let value = value.split(" #").next()?;
        Some(value.trim_matches([' ', '=', '"', '\'']))
    })
}

/// A string, or the strings in an array.
fn strings(value: &Json) -> impl Iterator<Item = &str> {
    let items = value.as_array().into_iter().flatten();
    items.chain([value]).filter_map(Json::as_str)
}

fn percent_decoded(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for (code, rest) in parts.filter_map(|part| part.split_at_checked(2)) {
        bytes.extend(u8::from_str_radix(code, 16).into_iter().chain(rest.bytes()));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
