//! The surroundings of a project in a monorepo.

use std::path::{Path, PathBuf};

use crate::archive::MANIFEST;
use crate::git;
use crate::lock::{strings, table_at};

/// The folder of a release with the path dependencies from outside the project, laid out as below [`root`].
pub(crate) const SIBLINGS: &str = ".snakepit-workspace";
pub(crate) const UV_LOCK: &str = "uv.lock";

/// The nearest parent folder that declares a uv workspace.
pub(crate) fn uv_root(dir: &Path) -> Option<&Path> {
    let is_root = |it: &&Path| table_at(&it.join(MANIFEST))["tool"]["uv"]["workspace"].is_object();
    dir.ancestors().skip(1).find(is_root)
}

/// The folder from which path dependencies may come: the repository, or else the uv workspace.
pub(crate) fn root(dir: &Path) -> Option<&Path> {
    git::root(dir).into_iter().chain(uv_root(dir)).min()
}

/// The folders of the local packages in the `uv.lock` of `root`.
pub(crate) fn local_packages(root: &Path) -> Vec<PathBuf> {
    let lock = table_at(&root.join(UV_LOCK));
    let packages = lock["package"].as_array().into_iter().flatten();
    let sources = packages
        .flat_map(|it| ["editable", "virtual", "directory"].map(|kind| &it["source"][kind]));
    sources.flat_map(strings).map(|it| root.join(it)).collect()
}

/// The uv workspace whose lock has `dir` as a member.
pub(crate) fn locked_in(dir: &Path) -> Option<&Path> {
    dir.ancestors().skip(1).find(|root| {
        let lock = table_at(&root.join(UV_LOCK));
        let mut packages = lock["package"].as_array().into_iter().flatten();
        packages.any(|package| {
            let source = &package["source"];
            let mut paths = strings(&source["editable"]).chain(strings(&source["virtual"]));
            paths.any(|path| root.join(path) == dir)
                && strings(&lock["manifest"]["members"]).any(|name| package["name"] == name)
        })
    })
}

/// The path relative to `dir`, if it exists in there.
pub(crate) fn inside(dir: &Path, path: &Path) -> Option<String> {
    let path = dir.join(path).canonicalize().ok()?;
    Some(path.strip_prefix(dir).ok()?.to_str()?.to_owned())
}
