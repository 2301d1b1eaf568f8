//! The documented examples of the previous release, after the upgrade steps in `earlier/upgrades`. See `earlier/README.md`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use snakepit_cluster_tests::command::output_of;
use snakepit_cluster_tests::isolated::can_isolate;
use snakepit_cluster_tests::programs;
use tempfile::TempDir;

use super::earlier;

/// `surface` checks that no documented name has disappeared.
const FIRST_PAGES: [&str; 3] = ["tutorial", "readme", "surface"];
/// These need only the packages of the core suite.
const BASIC_GUIDES: [&str; 6] = [
    "schedules",
    "workflows",
    "offers",
    "jobs",
    "tools",
    "sessions",
];

/// This guide also needs uvloop. The other pages must not find it, because every worker would use it.
const STREAMING: &str = "streaming";

fn recorded() -> PathBuf {
    earlier::folder().join("format-10/programs")
}

/// The files with this extension in a folder, sorted by name.
fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path());
    let paths = paths.filter(|path| path.extension().is_some_and(|it| it == extension));
    let mut paths: Vec<_> = paths.collect();
    paths.sort();
    paths
}

/// A copy of the recorded programs with the patches in `upgrades`. Each patch must quote its entry in `changelog`.
fn upgraded(upgrades: &Path, changelog: &str) -> Result<TempDir, String> {
    let copy = tempfile::tempdir().unwrap();
    let mut cp = Command::new("cp");
    output_of(cp.arg("-RT").arg(recorded()).arg(copy.path()));
    for patch in files(upgrades, "patch") {
        let text = fs::read_to_string(&patch).unwrap();
        let first = text.lines().next().unwrap_or_default();
        let entry = first.trim_end().strip_prefix("Changelog: ");
        if !entry.is_some_and(|entry| changelog.contains(entry)) {
            return Err(format!(
                "{} must begin with `Changelog: ` and a quote from its entry in CHANGELOG.md",
                patch.display()
            ));
        }
        let mut git = Command::new("git");
        // Inside another repository, Git would skip the patch without an error.
        git.env("GIT_CEILING_DIRECTORIES", copy.path().parent().unwrap());
        output_of(git.current_dir(copy.path()).arg("apply").arg(patch));
    }
    Ok(copy)
}

/// Run the examples of these pages with today's program, the packages that `python` has, and those in `python_path`.
fn run_pages(pages: &[&str], python: &Path, python_path: Option<&Path>) {
    if !can_isolate() {
        return;
    }
    let changelog = fs::read_to_string(programs::crate_dir().join("../CHANGELOG.md")).unwrap();
    let copy = upgraded(&earlier::folder().join("upgrades"), &changelog).unwrap();
    let mut run = earlier::command(&copy.path().join("run.sh"), python);
    run.envs(python_path.map(|folder| ("PYTHONPATH", folder)));
    let (printed, _) = output_of(run.args(pages).env("AT_ONCE", "2"));
    for page in pages {
        // Two pages run at once, so one's report may come before the end of the other's line.
        let has_run = printed.contains(&format!("ok      {page}"));
        assert!(has_run, "no example of {page} has run:\n{printed}");
    }
}

pub fn run_basic_guides(python: &Path) {
    run_pages(&BASIC_GUIDES, python, None);
    let packages = tempfile::tempdir().unwrap();
    let lock = programs::crate_dir().join("../python/locks/dev.txt");
    let mut pip = Command::new(python);
    pip.args(["-m", "pip", "install", "uvloop", "--constraint"]);
    output_of(pip.arg(lock).arg("--target").arg(packages.path()));
    run_pages(&[STREAMING], python, Some(packages.path()));
}

#[test]
fn examples_of_the_first_pages_work() {
    run_pages(&FIRST_PAGES, &programs::python(), None);
}

#[test]
fn examples_of_the_basic_guides_work() {
    run_basic_guides(&programs::python());
}

#[test]
fn examples_of_the_other_guides_work() {
    let files = files(&recorded().join("pages"), "md");
    let pages = files.iter().filter_map(|file| file.file_stem()?.to_str());
    let tested = [&FIRST_PAGES[..], &BASIC_GUIDES, &[STREAMING]].concat();
    let others: Vec<_> = pages.filter(|page| !tested.contains(page)).collect();
    run_pages(&others, &programs::python(), None);
}

#[test]
fn an_upgrade_step_applies_only_with_its_changelog_entry() {
    let upgrades = tempfile::tempdir().unwrap();
    let diff = "--- /dev/null\n+++ b/checks/new.md\n@@ -0,0 +1 @@\n+upgraded\n";
    let write = |header: &str| {
        fs::write(upgrades.path().join("a.patch"), format!("{header}\n{diff}")).unwrap();
    };
    let changelog = "- **`old` is now `new`.** Rename it.";
    for header in ["", "Changelog: ", "Changelog: Another entry"] {
        write(header);
        let error = upgraded(upgrades.path(), changelog).unwrap_err();
        assert!(error.contains("a.patch must begin with"), "{error}");
    }
    write("Changelog: `old` is now `new`");
    let copy = upgraded(upgrades.path(), changelog).unwrap();
    let added = fs::read_to_string(copy.path().join("checks/new.md"));
    assert_eq!(added.unwrap(), "upgraded\n");
}
