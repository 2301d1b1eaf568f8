//! Snapshots of interfaces: text files with one line for each item, so that a break shows in a diff.

use std::collections::BTreeSet;
use std::fs;

use crate::programs;

/// Compare today's items of an interface with the file `interface/NAME.txt`. With `SNAKEPIT_RECORD=1`, rewrite the file.
///
/// # Panics
///
/// If a recorded item has disappeared, or a new one is not recorded.
pub fn check(name: &str, items: &BTreeSet<String>) {
    let path = programs::crate_dir().join(format!("interface/{name}.txt"));
    if std::env::var_os("SNAKEPIT_RECORD").is_some_and(|value| value == "1") {
        let text: String = items.iter().map(|item| format!("{item}\n")).collect();
        fs::write(&path, text).expect("the snapshot can be written");
    }
    let text = fs::read_to_string(&path).expect("the snapshot can be read");
    let recorded: BTreeSet<String> = text.lines().map(str::to_owned).collect();
    let removed: Vec<_> = recorded.difference(items).collect();
    let added: Vec<_> = items.difference(&recorded).collect();
    assert!(
        removed.is_empty() && added.is_empty(),
        "{} is out of date.\nremoved: {removed:#?}\nadded: {added:#?}\n\
         hint: run this test with SNAKEPIT_RECORD=1; a break needs an upgrade step in CHANGELOG.md",
        path.display()
    );
}
