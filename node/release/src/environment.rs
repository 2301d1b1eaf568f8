//! Builds the virtual environment of a release, on top of the node's interpreter and worker runtime.
//!
//! The node's runtime and its dependencies come after the project's packages on Python's path, as a folder of links. So a
//! project without dependencies needs neither uv nor an index, and neither does an upgrade of the node.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::Deserialize;
use snakepit_proto::files::{self, Readers};
use snakepit_report::{Error, Result, failed};

use crate::archive::Archive;
use crate::credentials::without_users;
use crate::indexes::{LOGIN, expand};
use crate::lock::{self, Package};
use crate::workspace::SIBLINGS;
use crate::{disk, fingerprint, programs};

/// What an environment contains.
pub(crate) struct Plan {
    /// Equal for releases that can share an environment.
    pub key: String,
    /// Requirements files, by the origin of their packages. Their paths are relative to a copy of the source.
    pub requirements: BTreeMap<String, String>,
    pub needs_source: bool,
    /// One for each outdated pin that is left out.
    pub warnings: Vec<String>,
    /// URLs of indexes with variables in them.
    logins: Vec<String>,
}

impl Plan {
    /// Pins that violate one of the `minimums` are left out, so that workers get the node's version.
    pub fn new(archive: &Archive, runtime: &Runtime, cache: &Path, minimums: &[String]) -> Self {
        let paths = [cache, &runtime.executable, &runtime.base_executable];
        let mut parts = Vec::from(paths.map(|path| path.as_os_str().as_encoded_bytes()));
        parts.push(runtime.python_version.as_bytes());
        let (mut requirements, mut needs_source) = (BTreeMap::<_, String>::new(), false);
        let mut warnings = Vec::new();
        // After an upgrade, the runtime may need a newer version of a package. It then gets the node's.
        let is_usable = |it: &Package<'_>| it.conflict(&runtime.requirements).is_none();
        for package in lock::packages(&archive.contents.lock).filter(is_usable) {
            parts.extend([package.requirement, package.origin].map(str::as_bytes));
            if let Some(required) = package.conflict(minimums)
                && let Some((name, version)) = package.pin()
            {
                parts.push(required.as_bytes());
                warnings.push(format!(
                    "workers can't start with {name} {version}, so they use the node's version instead; hint: require '{required}', and update your lock"
                ));
                continue;
            }
            if let Some(path) = package.path() {
                needs_source = true;
                for name in lock::files_in(&archive.source, path) {
                    parts.extend([name.as_bytes(), &archive.source[name].bytes]);
                }
            }
            let origin = package.origin.replacen("=./", "=./source/", 1);
            let file = requirements.entry(origin).or_default();
            match package.requirement.strip_prefix("./") {
                Some(path) => file.extend(["./source/", path, "\n"]),
                None => file.extend([package.requirement, "\n"]),
            }
        }
        let lines = archive.contents.lock.lines();
        Self {
            logins: lines
                .filter_map(|it| Some(it.strip_prefix(LOGIN)?.into()))
                .collect(),
            key: fingerprint(parts),
            requirements,
            needs_source,
            warnings,
        }
    }

    /// Install the packages. `scratch` has the copy of the source, into which builds can write.
    pub async fn install(
        &self,
        venv: &Path,
        scratch: &Path,
        downloads: &Path,
        runtime: &Runtime,
    ) -> Result {
        for (origin, requirements) in &self.requirements {
            // The empty file keeps uv from reading the settings of a project in a parent folder.
            for (name, text) in [("requirements.txt", &**requirements), ("uv.toml", "")] {
                let path = scratch.join(name);
                let written = tokio::fs::write(&path, text).await;
                written.map_err(Error::file("write", &path))?;
            }
            let mut uv = programs::command(programs::find_uv(&runtime.executable).await?);
            uv.current_dir(scratch).env_remove("PYTHONPATH");
            uv.args(["pip", "install", "--quiet", "--no-deps"]);
            uv.args(["--requirements=requirements.txt", "--link-mode=hardlink"]);
            uv.arg("--python").arg(venv.join("bin/python"));
            uv.arg("--cache-dir").arg(downloads);
            // A sibling may name others with `workspace = true`, but the workspace is not here.
            uv.args(requirements.contains(SIBLINGS).then_some("--no-sources"));
            let is_origin = |url: &&String| *origin == format!("--index={}", without_users(url));
            match self
                .logins
                .iter()
                .find(is_origin)
                .map(|url| (url, expand(url)))
            {
                // Other users could read an argument.
                Some((_, Some(expanded))) => uv.env("UV_INDEX", expanded),
                Some((url, None)) if origin.contains("${") => {
                    return Err(failed!("a variable in the index {url} is not set")
                        .hint("set it in the environment of each node"));
                }
                _ => uv.args(Some(origin).filter(|origin| !origin.is_empty())),
            };
            uv.args(origin.starts_with("--find-links").then_some("--no-index"));
            let installed = programs::run_in_background(uv).await;
            installed.map_err(|error| error.context("cannot install the dependencies"))?;
        }
        Ok(())
    }
}

/// Create an empty environment, as `python -m venv` would. Debian's Python may lack parts of that module.
pub(crate) fn create(venv: &Path, runtime: &Runtime) -> io::Result<()> {
    fs::create_dir_all(venv.join(&runtime.site_packages))?;
    fs::create_dir(venv.join("bin"))?;
    symlink("lib", venv.join("lib64"))?;
    let (python, version) = (&runtime.base_executable, &runtime.python_version);
    for suffix in ["", "3", version] {
        symlink(python, venv.join(format!("bin/python{suffix}")))?;
    }
    let home = files::parent(python).display();
    let settings = format!("home = {home}\ninclude-system-site-packages = false\n");
    fs::write(venv.join("pyvenv.cfg"), settings)
}

/// The file that puts the runtime on Python's path.
fn path_file(venv: &Path, runtime: &Runtime) -> (PathBuf, String) {
    let path = venv.join(&runtime.site_packages).join("snakepit.pth");
    (path, format!("snakepit-{}", runtime.key()))
}

pub(crate) fn has_runtime(venv: &Path, runtime: &Runtime) -> bool {
    let (path, folder) = path_file(venv, runtime);
    fs::read_to_string(path).is_ok_and(|text| text == folder)
}

/// Give future workers this runtime. The links to an earlier one remain for the workers that use them.
pub(crate) fn link_runtime(venv: &Path, runtime: &Runtime) -> io::Result<()> {
    let (path, name) = path_file(venv, runtime);
    let folder = path.with_file_name(&name);
    for (name, target) in &runtime.links {
        let link = folder.join(name);
        fs::create_dir_all(files::parent(&link))?;
        if !link.is_symlink() {
            symlink(target, link)?;
        }
    }
    disk::sync_tree(&folder)?;
    files::replace(&path, name.as_bytes(), Readers::Usual)
}

/// Whether the runtime's dependencies work with the packages of an environment.
pub(crate) async fn can_import_runtime(venv: &Path) -> bool {
    let mut python = programs::command(venv.join("bin/python"));
    python.args(["-Ic", "import google.protobuf.message, grpc.aio, hpack"]);
    programs::run(python).await.is_ok()
}

/// A node's interpreter, and its copy of the worker runtime.
#[derive(Clone, Debug, Deserialize)]
pub struct Runtime {
    /// Such as `3.11`.
    pub python_version: String,
    /// What the runtime requires, such as `protobuf<8,>=7.35.1`.
    pub requirements: Vec<String>,
    /// The minimum versions that those packages require in turn, such as `typing-extensions>=4.12`.
    pub(crate) indirect_requirements: Vec<String>,
    pub(crate) executable: PathBuf,
    /// The interpreter itself, outside any virtual environment.
    pub(crate) base_executable: PathBuf,
    /// Relative to a virtual environment.
    pub(crate) site_packages: PathBuf,
    /// The modules and metadata of the runtime and its dependencies: their paths in a package folder, and on this node.
    pub(crate) links: BTreeMap<String, PathBuf>,
}

impl Runtime {
    /// Inspect an interpreter. Call this again to detect an upgrade.
    pub async fn detect(python: &str) -> Result<Self> {
        let mut command = programs::command(python);
        command.args(["-Pc", include_str!("runtime.py")]);
        let runtime = programs::run(command).await.and_then(|output| {
            let description = output.lines().last().unwrap_or_default();
            serde_json::from_str(description).map_err(Error::failed)
        });
        runtime.map_err(|error| {
            error.context(&format!("cannot use {python}")).hint(
                "install Python 3.11 or later and Snakepit's Python package on the node, or choose another interpreter with SNAKEPIT_PYTHON on the node or with the `python` setting; `snakepit doctor` shows what is missing",
            )
        })
    }

    /// Changes with every upgrade, because the names of metadata folders contain versions.
    pub(crate) fn key(&self) -> String {
        let interpreter = [&self.executable, &self.base_executable];
        let paths = self.links.values().chain(interpreter);
        fingerprint(paths.map(|path| path.as_os_str().as_encoded_bytes()))
    }
}
