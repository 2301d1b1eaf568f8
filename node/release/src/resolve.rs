//! Locks a project's dependencies, on the machine that deploys.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use serde_json::Value as Json;
use snakepit_report::format::first_names;
use snakepit_report::{Error, Result, failed};

use crate::archive::{Files, LOCK, MANIFEST};
use crate::disk::read_text;
use crate::exports::{self, POETRY_LOCK, PYLOCK};
use crate::indexes::{self, INDEX_OPTIONS, Indexes, LINK_OPTIONS, LOGIN, options};
use crate::lock::{
    self, OWN_NAMES, Package, entries, normal_name, packages, split_conditions, split_name, strings,
};
use crate::metadata::SETUP_CFG;
use crate::selection::Selection;
use crate::workspace::{self, SIBLINGS, UV_LOCK, inside};
use crate::{credentials, fingerprint, programs, review};

const REQUIREMENTS: &str = "requirements.txt";
const SETUP_PY: &str = "setup.py";
/// Lock files that must be exported first, and the commands for that.
const UNREAD_LOCKS: [(&str, &str); 3] = [
    ("pdm.lock", "pdm export --prod -o requirements.txt"),
    (
        "Pipfile.lock",
        "pipenv requirements --hash > requirements.txt",
    ),
    ("requirements.lock", "cp requirements.lock requirements.txt"),
];
/// uv's settings, and files that describe a path dependency.
const METADATA_ENDINGS: [&str; 6] = [
    "uv.toml",
    "/pyproject.toml",
    "setup.py",
    "setup.cfg",
    ".whl",
    ".tar.gz",
];

/// The nodes for which dependencies are locked.
#[derive(Clone, Debug, Default)]
pub struct Target {
    /// Their oldest Python, such as `3.11`. If it is empty, the oldest that the project allows is assumed.
    pub python_version: String,
    /// What their runtime requires.
    pub requirements: Vec<String>,
    /// The lock of the previous release, whose versions are kept where possible. Empty if there is none.
    pub previous_lock: String,
}

struct Project<'a> {
    dir: &'a Path,
    /// The folder of its lock file: `dir`, or the root of its workspace.
    base: &'a Path,
    source: &'a Files,
    extras: &'a [String],
    manifest: Json,
    /// The lock files, including those that are not packed.
    locks: BTreeMap<String, String>,
    /// `requirements.txt` and the files that it includes.
    lists: BTreeMap<String, String>,
    /// Whether a list includes a file outside the project.
    includes_outside: bool,
}

/// The lock for a project, and warnings about it. `dir` is canonical.
pub(crate) async fn lock(
    dir: &Path,
    source: &Files,
    extras: &[String],
    target: &Target,
) -> Result<(String, Vec<String>)> {
    let project = Project::read(dir, source, extras)?;
    let (input, mut target) = (project.input()?, target.clone());
    target.python_version = project.python(input, &target.python_version)?;
    let (packed, surroundings) = project.fingerprints(&target);
    let start = format!("# Locked by Snakepit from {packed} ");
    let (header, mut warnings) = (format!("{start}{surroundings}\n"), Vec::new());
    // A release that was unpacked here has brought its own lock.
    let unpacked = fs::read_to_string(dir.join(LOCK)).unwrap_or_default();
    if unpacked.starts_with(&start) && !project.is_dynamic() {
        return review::check_conflicts(&unpacked, input, &target.requirements)
            .map(|()| (unpacked, warnings));
    }
    let previous = &target.previous_lock;
    let seed = if unpacked.is_empty() {
        previous
    } else {
        &unpacked
    };
    // The header doesn't cover these sources of dependencies.
    let is_covered = !project.includes_outside
        && !previous.contains(SIBLINGS)
        && (input == POETRY_LOCK || !project.is_dynamic());
    let lock = match input {
        _ if is_covered && previous.starts_with(&header) => previous.clone(),
        _ => match project.locked(input, &target, seed).await {
            Ok(lock) => header + &lock,
            Err(error) => {
                let (lock, warning) = project.fall_back(input, error, &target, seed).await?;
                warnings.push(warning);
                // Without fingerprints, the next deploy tries the file again.
                format!("# Resolved by Snakepit\n{lock}")
            }
        },
    };
    credentials::check("the locked dependencies", &lock)?;
    review::check_conflicts(&lock, input, &target.requirements)?;
    if input == MANIFEST || input == REQUIREMENTS || input.is_empty() {
        warnings.extend(project.not_locked(&lock, input, &target));
        warnings.extend(project.not_installed(&lock, input));
        warnings.extend(review::moving(
            &lock,
            project
                .lists
                .values()
                .chain([&project.manifest.to_string()]),
        ));
    }
    warnings.extend(review::unverified(&lock));
    if project.setup_has(SETUP_PY, "entry_points") {
        warnings.push(format!(
            "the entry points in {SETUP_PY} are not deployed; hint: declare them in {MANIFEST} or {SETUP_CFG}"
        ));
    }
    Ok((lock, warnings))
}

impl<'a> Project<'a> {
    fn read(dir: &'a Path, source: &'a Files, extras: &'a [String]) -> Result<Self> {
        let (mut lists, mut includes_outside) = (BTreeMap::<String, String>::new(), false);
        let mut unread = vec![REQUIREMENTS.to_owned()];
        while let Some(name) = unread.pop() {
            let Some(text) = read_text(&dir.join(&name))? else {
                continue;
            };
            if source.contains_key(&name) && !Selection::read(dir)?.names(&name) {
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
        let base = workspace::locked_in(dir).unwrap_or(dir);
        let mut locks = BTreeMap::new();
        for (name, folder) in [(UV_LOCK, base), (PYLOCK, dir), (POETRY_LOCK, dir)] {
            locks.extend(read_text(&folder.join(name))?.map(|text| (name.to_owned(), text)));
        }
        Ok(Self {
            dir,
            base,
            source,
            extras,
            manifest: lock::table(source, MANIFEST),
            locks,
            lists,
            includes_outside,
        })
    }

    /// The file that decides the dependencies. Empty if there is none.
    fn input(&self) -> Result<&'static str> {
        let has = |name: &&str| self.locks.contains_key(*name);
        // Poetry locks nothing of a requirements file.
        let has_poetry = self.is_poetry_1() || self.list() != Some(REQUIREMENTS);
        let others = [POETRY_LOCK, PYLOCK].into_iter();
        let other = others.skip(usize::from(!has_poetry)).find(has);
        match other {
            None if self.is_poetry_1() && self.list().is_none_or(|it| it == MANIFEST && !self.is_dynamic()) => {
                Err(failed!("the dependencies in [tool.poetry] are not locked").hint("run `poetry lock`"))
            }
            _ if !has(&UV_LOCK) => Ok(other.or(self.list()).unwrap_or_default()),
            // uv locks nothing of `[tool.poetry]`.
            Some(POETRY_LOCK) if self.is_poetry_1() => Ok(POETRY_LOCK),
            _ if self.list() != Some(MANIFEST) && self.has_requirements() => Err(failed!(
                "{REQUIREMENTS} would be ignored, because {UV_LOCK} exists, and {MANIFEST} declares no dependencies"
            )
            .hint("run `uv add -r requirements.txt`, or delete one of uv.lock and requirements.txt")),
            _ => Ok(UV_LOCK),
        }
    }

    /// The file that declares the dependencies.
    fn list(&self) -> Option<&'static str> {
        let is_declared =
            self.manifest["project"]["dependencies"].get(0).is_some() || self.is_dynamic();
        match self.lists.contains_key(REQUIREMENTS) {
            true if !is_declared && self.extras.is_empty() => Some(REQUIREMENTS),
            _ => (is_declared || !self.extras.is_empty()).then_some(MANIFEST),
        }
    }

    /// Whether only `[tool.poetry]` has dependencies that the nodes must install.
    fn is_poetry_1(&self) -> bool {
        let is_optional = |it: &Json| it["optional"] == true;
        let is_needed = |(name, constraints): (&String, &Json)| {
            let is_extra = match constraints {
                Json::Array(alternatives) => alternatives.iter().all(is_optional),
                constraint => is_optional(constraint),
            };
            let is_provided = name == "python" || OWN_NAMES.contains(&&*normal_name(name));
            !is_provided && (!is_extra || !self.extras.is_empty())
        };
        let table = self.manifest["tool"]["poetry"]["dependencies"].as_object();
        self.manifest["project"]["dependencies"].get(0).is_none()
            && table.is_some_and(|table| table.iter().any(is_needed))
    }

    /// Whether the build backend computes the dependencies.
    fn is_dynamic(&self) -> bool {
        let is_in_setup = [SETUP_CFG, SETUP_PY]
            .iter()
            .any(|file| self.setup_has(file, "install_requires"));
        strings(&self.manifest["project"]["dynamic"]).any(|field| field == "dependencies")
            || (is_in_setup && !self.lists.contains_key(REQUIREMENTS))
    }

    /// Whether the manifest leaves the project's metadata to setuptools, and this file mentions a setting.
    fn setup_has(&self, file: &str, setting: &str) -> bool {
        self.manifest["project"].is_null()
            && self.manifest["tool"]["poetry"].is_null()
            && self
                .source
                .get(file)
                .is_some_and(|it| it.text().contains(setting))
    }

    /// Whether a packed `requirements.txt` names packages that nodes lack, or includes a file.
    fn has_requirements(&self) -> bool {
        let text = self.lists.get(REQUIREMENTS).map_or("", String::as_str);
        let mut names = text.lines().map(|it| split_name(it.trim()).0);
        self.source.contains_key(REQUIREMENTS)
            && names.any(|name| {
                let is_package =
                    name.starts_with(char::is_alphanumeric) && !OWN_NAMES.contains(&name);
                is_package || name == "-r" || name == "--requirement"
            })
    }

    /// A lock file as a table. Null if it is missing or invalid.
    fn table(&self, name: &str) -> Json {
        let table = self.locks.get(name).map(|text| toml::from_str(text));
        table.and_then(Result::ok).unwrap_or_default()
    }

    /// The Python to lock for.
    fn python(&self, input: &str, given: &str) -> Result<String> {
        let required = self.manifest["project"]["requires-python"]
            .as_str()
            .unwrap_or_default();
        let limits = [required, &self.poetry_python(input)];
        let check = |version: &str| {
            limits
                .iter()
                .try_for_each(|it| lock::check_python(it, version))
        };
        let oldest = (11..30)
            .map(|minor| format!("3.{minor}"))
            .find(|it| check(it).is_ok());
        let version = if given.is_empty() {
            oldest.as_deref().unwrap_or("3.11")
        } else {
            given
        };
        lock::check_python(required, version).map(|()| version.to_owned())
    }

    /// The Python versions that Poetry has locked for. On others, its markers would skip every package.
    fn poetry_python(&self, input: &str) -> String {
        let lock = self.table(input);
        let range = lock["metadata"]["python-versions"].as_str();
        range.unwrap_or_default().to_owned()
    }

    /// Fingerprints of what the lock depends on, except for the indexes: of the packed files, and of everything else.
    fn fingerprints(&self, target: &Target) -> (String, String) {
        let mut manifest = self.manifest.clone();
        let mut remove = |table: &str, key: &str| {
            let table = manifest.get_mut(table).and_then(Json::as_object_mut);
            table
                .and_then(|table| table.remove(key))
                .unwrap_or_default()
        };
        remove("tool", "snakepit");
        let version = Some(remove("project", "version").to_string());
        let mut packed = vec![
            manifest.to_string(),
            target.python_version.clone(),
            self.extras.join(","),
        ];
        let mut others = target.requirements.clone();
        others.extend(version.filter(|_| self.locks.contains_key(UV_LOCK)));
        let root = workspace::uv_root(self.dir);
        others.extend(root.and_then(|root| snakepit_proto::text::read(root.join(MANIFEST)).ok()));
        for (name, text) in self.locks.iter().chain(&self.lists) {
            let is_packed =
                self.source.contains_key(name) && (name != UV_LOCK || self.base == self.dir);
            if is_packed { &mut packed } else { &mut others }.push(text.clone());
        }
        let is_metadata = |name: &str| {
            !name.starts_with(SIBLINGS) && METADATA_ENDINGS.iter().any(|it| name.ends_with(it))
        };
        let files = self.source.iter().filter(|(name, _)| is_metadata(name));
        let files = files.flat_map(|(name, file)| [name.as_bytes(), &file.bytes]);
        (
            fingerprint(packed.iter().map(String::as_bytes).chain(files)),
            fingerprint(others),
        )
    }

    /// The lines of the lock that the file `input` leads to.
    async fn locked(&self, input: &str, target: &Target, seed: &str) -> Result<String> {
        let lock = self.normalize(input, &self.export(input, target, seed).await?)?;
        review::check_conflicts(&lock, input, &target.requirements)?;
        Ok(lock)
    }

    /// After `error`, resolve without a file that may be left over from another tool. Returns the lock and a warning.
    async fn fall_back(
        &self,
        input: &str,
        error: Error,
        target: &Target,
        seed: &str,
    ) -> Result<(String, String)> {
        let hint = error.hint.as_ref().map(|hint| format!("; hint: {hint}"));
        let cause = format!("{}{}", error.message, hint.unwrap_or_default());
        match (input, self.list()) {
            (PYLOCK | POETRY_LOCK, Some(list))
                if !self.is_poetry_1() || list == REQUIREMENTS || self.is_dynamic() =>
            {
                let output = self.compile(list, input, "", target, seed).await?;
                let warning = format!("resolved {list} instead: {cause}");
                Ok((self.normalize(list, &output)?, warning))
            }
            (POETRY_LOCK, None) if !self.is_poetry_1() => {
                Ok((String::new(), format!("ignored {input}: {cause}")))
            }
            (MANIFEST, _) if !self.index_lines().is_empty() => {
                // Without these indexes, public packages could take the place of private ones with the same name.
                let error = error.context(&format!("with the indexes in {REQUIREMENTS}"));
                Err(error.append_hint("or remove the indexes that the project no longer uses"))
            }
            _ => Err(error),
        }
    }

    /// The lines of the requirements files that say where their pinned packages come from.
    fn index_lines(&self) -> String {
        if self.pins(REQUIREMENTS).is_empty() {
            return String::new();
        }
        let is_index = |line: &&str| {
            let mut options = INDEX_OPTIONS.iter().chain(&LINK_OPTIONS);
            options.any(|it| line.starts_with(it))
        };
        let lines = self.lists.values().flat_map(|text| text.lines());
        lines.filter(is_index).collect::<Vec<_>>().join("\n")
    }

    /// The dependencies as a requirements file.
    async fn export(&self, input: &str, target: &Target, seed: &str) -> Result<String> {
        match input {
            UV_LOCK => exports::uv(self.dir, &self.manifest, self.extras).await,
            POETRY_LOCK => {
                lock::check_python(&self.poetry_python(input), &target.python_version)?;
                exports::poetry(self.dir, self.extras).await
            }
            PYLOCK => {
                let listed = self.list().and_then(|name| self.lists.get(name));
                exports::pylock(
                    &self.table(PYLOCK),
                    &self.manifest,
                    listed.map_or("", String::as_str),
                    self.extras,
                )
            }
            "" => Ok(String::new()),
            MANIFEST => {
                self.compile(input, REQUIREMENTS, &self.index_lines(), target, seed)
                    .await
            }
            _ => self.compile(input, REQUIREMENTS, "", target, seed).await,
        }
    }

    /// The versions that a file pins, as the lines of a lock.
    fn pins(&self, file: &str) -> String {
        if file == REQUIREMENTS {
            return self.lists.values().map(|text| lock::pins(text)).collect();
        }
        let table = self.table(file);
        let all = entries(&table["package"]).chain(entries(&table["packages"]));
        let pins = all.filter_map(|it| {
            Some(format!(
                "{}=={}\n",
                it["name"].as_str()?,
                it["version"].as_str()?
            ))
        });
        lock::pins(&pins.collect::<String>())
    }

    /// Resolve the file `input`. Prefer the versions that the file `pinned_in` has, and then those of the lock `seed`.
    async fn compile(
        &self,
        input: &str,
        pinned_in: &str,
        index_lines: &str,
        target: &Target,
        seed: &str,
    ) -> Result<String> {
        let mut pins = self.pins(pinned_in);
        if input == REQUIREMENTS {
            review::check_conflicts(&lock::pins(&self.lists[input]), input, &target.requirements)?;
        }
        let pinned: BTreeSet<_> = packages(&pins)
            .filter_map(|it| Some(it.pin()?.0.to_owned()))
            .collect();
        for (name, version) in packages(seed).filter_map(Package::pin) {
            if !pinned.contains(name) {
                let _ = writeln!(pins, "{name}=={version}");
            }
        }
        let mut uv = programs::uv(self.dir).await?;
        uv.args(["pip", "compile", input, "--universal", "--generate-hashes"]);
        uv.args(["--emit-index-annotation", "--no-annotate", "--no-header"]);
        uv.args(["--strip-extras", "--python-version", &target.python_version]);
        uv.args(self.extras.iter().map(|name| format!("--extra={name}")));
        if pinned_in != REQUIREMENTS {
            uv.args(self.foreign_indexes().options());
        }
        let scratch = tempfile::tempdir().map_err(Error::file("create", &std::env::temp_dir()))?;
        // uv prefers the versions that it finds in the output file.
        for (option, name, lines) in [
            ("--output-file", "lock.txt", pins),
            (
                "--constraints",
                "runtime.txt",
                format!("{index_lines}\n{}", target.requirements.join("\n")),
            ),
            ("--excludes", "excludes.txt", OWN_NAMES.join("\n")),
        ] {
            let path = scratch.path().join(name);
            fs::write(&path, lines).map_err(Error::file("write", &path))?;
            uv.arg(option).arg(path);
        }
        programs::run(uv).await.map_err(|mut error| {
            let needs = target.requirements.iter().map(String::as_str);
            let needs: Vec<_> = needs.filter(|it| error.message.contains(split_name(it).0)).collect();
            if error.message.contains("unsafe-best-match") {
                error = error.hint("to search all indexes as pip does, set index-strategy = \"unsafe-best-match\" in [tool.uv]");
            } else if !needs.is_empty() {
                error = error.hint(format!("Snakepit's workers need {}", needs.join(" and ")));
            }
            error.context(&format!("cannot resolve the dependencies in {input}"))
        })
    }

    /// The warning for a project without a lock file, unless it pins everything anyway.
    fn not_locked(&self, lock: &str, input: &str, target: &Target) -> Option<String> {
        let declared: Vec<_> = strings(&self.manifest["project"]["dependencies"]).collect();
        let pins = self.pins(REQUIREMENTS) + &lock::pins(&declared.join("\n"));
        let (file, remedy) = match self.lists.contains_key(REQUIREMENTS) {
            true if input == REQUIREMENTS => (
                REQUIREMENTS,
                "pin them there, for example with `uv pip compile`",
            ),
            true => (
                REQUIREMENTS,
                "compile that file again, or run `uv lock` and commit uv.lock",
            ),
            false if self.manifest["project"].is_null() => (
                "`install_requires`",
                "run `uv pip compile pyproject.toml -o requirements.txt`, and commit that file",
            ),
            false => (MANIFEST, "run `uv lock`, and commit uv.lock"),
        };
        let unpinned = review::unpinned(lock, &pins, file, &target.python_version);
        let mut unread = UNREAD_LOCKS
            .iter()
            .filter(|_| unpinned.is_some() || input.is_empty());
        match unread.find(|(name, _)| self.dir.join(name).exists()) {
            Some((name, command)) => Some(format!(
                "the versions in {name} are ignored; hint: run `{command}`"
            )),
            None => unpinned.map(|warning| format!("{warning}; hint: {remedy}")),
        }
    }

    /// The warning about requirements files whose packages the user probably expects on the nodes.
    fn not_installed(&self, lock: &str, input: &str) -> Option<String> {
        if input.is_empty() {
            let is_list =
                |name: &&String| name.starts_with("requirements") && name.ends_with(".txt");
            let name = self.source.keys().find(is_list)?;
            return Some(format!(
                "no dependencies are installed, although there is {name}; hint: name the right file in {REQUIREMENTS}, with a line such as `-r {name}`"
            ));
        }
        // A compiled file often has the development tools too.
        let text = self
            .lists
            .get(REQUIREMENTS)
            .filter(|it| !it.contains("# via"))?;
        let name = |line: &str| normal_name(split_name(line.trim()).0);
        let locked: BTreeSet<_> = lock
            .lines()
            .map(name)
            .chain(OWN_NAMES.map(String::from))
            .collect();
        let names = text.lines().filter(|it| !it.contains(['/', ';'])).map(name);
        let missing =
            names.filter(|it| it.starts_with(char::is_alphanumeric) && !locked.contains(it));
        let missing: Vec<_> = missing.filter(|_| input == MANIFEST).collect();
        let names = first_names(&missing, crate::archive::NAMES_SHOWN);
        (!missing.is_empty()).then(|| format!("not installed, because {REQUIREMENTS} only pins what {MANIFEST} needs: {names}; hint: add them to `dependencies`"))
    }

    /// Turn a requirements file into the lines of a lock, which name nothing that belongs to this machine.
    fn normalize(&self, input: &str, output: &str) -> Result<String> {
        let base = if input == UV_LOCK {
            self.base
        } else {
            self.dir
        };
        let output = output
            .replace(" \\\n    ", " ")
            .replace("\n    # from", "  #");
        let (mut lock, mut logins, mut pins) = (Vec::new(), BTreeSet::new(), Vec::new());
        let mut indexes = self.indexes();
        for package in packages(&output) {
            let (what, conditions) =
                split_conditions(package.requirement.trim_start_matches("-e "));
            let location = what.split_once(" @ ").map_or(what, |(_, it)| it);
            let name = normal_name(split_name(what).0);
            // uv's settings can add options, which may name this machine's mirror.
            if what.starts_with('-') || OWN_NAMES.contains(&&*name) {
                continue;
            } else if let Some((_, version)) = location
                .split_once("==")
                .filter(|_| !location.contains('/'))
            {
                lock.push(format!("{name}=={version}{conditions}"));
                pins.push((lock.len() - 1, name, version, package.origin));
            } else if location.contains("://") && !location.starts_with("file:") {
                lock.push(format!("{what}{conditions}"));
            } else {
                let path = indexes::location(self.dir, base, location);
                indexes.add_from_uv(&self.dir.join(&path));
                let path = self.packed_path(&path)?;
                lock.extend((path != "./").then(|| format!("{path}{conditions}")));
            }
        }
        let locked = self.table(input);
        for (line, name, version, origin) in pins {
            let is_it = |it: &&Json| {
                strings(&it["name"]).any(|it| normal_name(it) == name) && it["version"] == version
            };
            let sources = entries(&locked["package"])
                .filter(is_it)
                .map(|it| &it["source"]);
            let mut urls = sources.filter_map(|it| it["registry"].as_str().or(it["url"].as_str()));
            let url = urls.next().unwrap_or(origin);
            if let Some(index) = indexes.get(base, url).filter(|_| !url.is_empty()) {
                lock[line] += &format!("  # {}", index.option);
                logins.extend(index.login.iter().map(|url| format!("{LOGIN}{url}")));
            }
        }
        Ok(lock
            .into_iter()
            .chain(logins)
            .map(|line| line + "\n")
            .collect())
    }

    /// Where the release has a path dependency.
    fn packed_path(&self, path: &str) -> Result<String> {
        let sibling = || inside(workspace::root(self.dir)?, Path::new(path));
        if path.starts_with("./") {
            Ok(path.to_owned())
        } else if let Some(sibling) = sibling() {
            Ok(format!("./{SIBLINGS}/{sibling}")
                .trim_end_matches('/')
                .to_owned())
        } else {
            Err(
                failed!("the path dependency {path} is outside the project and its repository")
                    .hint("move it there, or publish it to an index or a Git repository"),
            )
        }
    }

    /// The indexes that the project and its workspace declare.
    fn indexes(&self) -> Indexes<'a> {
        let mut indexes = self.foreign_indexes();
        let members = workspace::local_packages(self.base);
        let folders = members
            .iter()
            .map(|it| &**it)
            .chain(workspace::uv_root(self.dir));
        folders
            .chain([self.dir])
            .for_each(|folder| indexes.add_from_uv(folder));
        let packed = self
            .lists
            .iter()
            .filter(|(name, _)| self.source.contains_key(*name));
        packed.for_each(|(_, text)| indexes.add_from_requirements(text));
        indexes
    }

    /// The indexes that uv doesn't find by itself.
    fn foreign_indexes(&self) -> Indexes<'a> {
        let (mut indexes, pylock) = (Indexes::new(self.dir), self.table(PYLOCK));
        let urls = entries(&pylock["packages"]).flat_map(|it| strings(&it["index"]));
        for url in urls.filter(|url| !indexes::is_mirror(url)) {
            indexes.add(self.dir, url, false, None);
        }
        indexes.add_named(self.dir, &self.manifest["tool"]["poetry"]["source"]);
        indexes
    }
}
