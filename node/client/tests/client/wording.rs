//! Only `snakepit_machine::wording` takes the hint out of the text of an error.

use std::fs;
use std::path::{Path, PathBuf};

/// The ends of the names of functions that search in a text.
const SEARCHES: [&str; 11] = [
    "contains",
    "find",
    "matches",
    "prefix",
    "replace",
    "replacen",
    "split",
    "split_once",
    "splitn",
    "suffix",
    "_with",
];

/// Whether the code has a text that ends with the separator, or searches for a text that contains it.
fn searches_for_hints(code: &str) -> bool {
    let code: String = code.split_whitespace().collect();
    code.match_indices("hint:").any(|(place, word)| {
        let call = code[..place].rsplit_once('"').map_or("", |(call, _)| call);
        let function = call
            .rsplit_once('(')
            .filter(|(_, before)| before.len() <= 2);
        let is_searched =
            function.is_some_and(|(name, _)| SEARCHES.iter().any(|end| name.ends_with(end)));
        let is_pattern = code[..place].ends_with([';', '"']) || code[..place].ends_with("\\n");
        is_pattern && (is_searched || code[place + word.len()..].starts_with('"'))
    })
}

fn product_files(path: &Path) -> Vec<PathBuf> {
    let name = path.file_stem().unwrap().to_string_lossy();
    if name.ends_with("tests") || name == "target" {
        Vec::new()
    } else if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        entries
            .flat_map(|entry| product_files(&entry.unwrap().path()))
            .collect()
    } else {
        Vec::from_iter((path.extension() == Some("rs".as_ref())).then(|| path.to_owned()))
    }
}

#[test]
fn searches_are_told_from_messages() {
    for search in [
        r#"text.split("; hint:")"#,
        r#"const HINT: &str = "\nhint: ";"#,
        r#"text.contains("; hint: retry")"#,
        r#"text.splitn(2, "; hint: retry")"#,
    ] {
        assert!(searches_for_hints(search), "{search}");
    }
    for other in [
        r#"format!("{error}; hint: {hint}")"#,
        r#"text.find("x"); let hint: String = "y";"#,
    ] {
        assert!(!searches_for_hints(other), "{other}");
    }
}

#[test]
fn only_one_module_searches_for_hints() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .unwrap();
    let folders = ["node", "proto", "raft", "storage"].iter();
    let mut files: Vec<_> = folders
        .flat_map(|folder| product_files(&root.join(folder)))
        .collect();
    files.retain(|file| {
        let text = fs::read_to_string(file).unwrap();
        let product = text.split("\nmod tests {").next().unwrap();
        let code = product
            .lines()
            .filter(|line| !line.trim_start().starts_with("//"));
        searches_for_hints(&code.collect::<String>())
    });
    let expected = [root.join("raft/machine/src/wording.rs")];
    assert_eq!(files, expected, "use `split_hint` and `join_hint`");
}
