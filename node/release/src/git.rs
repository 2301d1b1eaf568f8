//! Asks Git about a project.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::programs;

/// The root of the repository that contains `dir`.
pub(crate) fn root(dir: &Path) -> Option<&Path> {
    dir.ancestors().find(|folder| folder.join(".git").exists())
}

/// The commit that is checked out, and whether `dir` differs from it.
pub(crate) fn state(dir: &Path) -> Option<(String, bool)> {
    let status = run(dir, "status --porcelain=v2 --branch -unormal .").ok()?;
    let mut lines = status.lines();
    let commit = lines.next()?.strip_prefix("# branch.oid ")?;
    let is_dirty = lines.any(|line| !line.starts_with('#'));
    (commit != "(initial)").then(|| (commit.to_owned(), is_dirty))
}

/// The paths that `git ls-files` lists with these options, or Git's error.
pub(crate) fn files(dir: &Path, options: &str) -> Result<BTreeSet<PathBuf>, String> {
    let names = run(dir, &format!("ls-files -z {options}"))?;
    let names = names.split_terminator('\0');
    Ok(names.map(|name| dir.join(name)).collect())
}

/// Whether a folder is a submodule that isn't checked out.
pub(crate) fn is_empty_submodule(dir: &Path) -> bool {
    // Inside such a folder, Git lists the parent repository's link to the submodule, which has this mode.
    dir.read_dir()
        .is_ok_and(|mut entries| entries.next().is_none())
        && run(dir, "ls-files --stage").is_ok_and(|listed| {
            listed.starts_with("160000 ") && listed.trim_end().ends_with("\t./")
        })
}

fn run(dir: &Path, words: &str) -> Result<String, String> {
    let mut git = programs::command("git");
    git.current_dir(dir).env("GIT_OPTIONAL_LOCKS", "0");
    let output = git.args(words.split(' ')).as_std_mut().output();
    let output = output.map_err(|error| format!("cannot run git: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    // The lines after the first often have the remedy.
    let error = String::from_utf8_lossy(&output.stderr);
    Err(error.split_whitespace().collect::<Vec<_>>().join(" "))
}
