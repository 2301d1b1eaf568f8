//! No command imports another, neither directly nor through the code that commands share.

use std::fs;
use std::path::Path;

/// Whether source code names the module `commands`, which lies `depth` levels above it if this is given.
fn reaches_commands(source: &str, depth: Option<usize>) -> bool {
    let names_it = source.split("crate::").skip(1).any(|path| {
        let list = path
            .strip_prefix('{')
            .and_then(|list| list.split(';').next());
        let mut items = list.unwrap_or_default().split(',').chain([path]);
        items.any(|item| item.trim().starts_with("commands"))
    });
    names_it || depth.is_some_and(|depth| source.contains(&"super::".repeat(depth)))
}

/// Check the files in a folder that lies `depth` levels below `commands`. Returns their number.
fn check(folder: &Path, depth: Option<usize>) -> usize {
    let check_entry = |path: &Path| {
        let below = depth.map(|depth| depth + 1);
        if path.is_dir() {
            return check(path, below);
        }
        let depth = if path.ends_with("mod.rs") {
            depth
        } else {
            below
        };
        if path.extension().is_none_or(|ending| ending != "rs") || depth == Some(0) {
            return 0;
        }
        let source = fs::read_to_string(path).unwrap();
        let product = source.split("#[cfg(test)]").next().unwrap();
        assert!(
            !reaches_commands(product, depth),
            "{} imports a command; move what it needs to a library or to `shared`",
            path.display()
        );
        1
    };
    let entries = fs::read_dir(folder).unwrap();
    entries
        .map(|entry| check_entry(&entry.unwrap().path()))
        .sum()
}

#[test]
fn no_command_imports_another() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    for (folder, depth) in [
        ("commands", Some(0)),
        ("shared", None),
        ("input", None),
        ("output", None),
    ] {
        assert!(check(&source.join(folder), depth) > 0, "{folder}");
    }
}

#[test]
fn all_ways_to_another_command_are_found() {
    for import in [
        "use crate::commands::pool;",
        "use crate::{Context,\n commands::pool};",
        "let pools = crate::commands::pool::run();",
        "use super::super::pool;",
    ] {
        assert!(reaches_commands(import, Some(2)), "{import}");
    }
    assert!(!reaches_commands(
        "use crate::{note}; use super::add;",
        Some(2)
    ));
}
