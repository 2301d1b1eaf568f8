//! Settings, metrics and headers that programs rely on do not disappear.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use snakepit_cluster_tests::command::{output_of, snakepit};
use snakepit_cluster_tests::interface::check;
use snakepit_cluster_tests::programs;

fn repository() -> PathBuf {
    programs::crate_dir().parent().unwrap().to_owned()
}

#[test]
fn settings_of_the_interface_stay() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("node.toml");
    let text = "node = {id = 1, cluster_id = \"c\", data_dir = \"d\"}\n\
                member = [{id = 1, client = \"h:1\", peer = \"h:2\", http = \"h:3\"}]\n\
                pool = [{adapter = \"a\"}]\n";
    fs::write(&file, text).unwrap();
    let (printed, _) = output_of(snakepit(&["node", "--print-config", "--config"]).arg(&file));

    let (mut section, mut settings) = (String::new(), BTreeSet::new());
    for line in printed
        .replace("# same_user_only", "same_user_only")
        .lines()
    {
        if line.starts_with('[') {
            section = line.trim_matches(['[', ']']).to_owned();
            if let Some((list, key)) = section.split_once('.') {
                settings.insert(format!("{list}.{key}"));
            }
        } else if let Some((key, _)) = line.split_once(" = ")
            && !line.starts_with('#')
            && !section.contains('.')
        {
            settings.insert(format!("{section}.{key}"));
        }
    }
    check("settings", &settings);
}

#[test]
fn metrics_of_the_interface_stay() {
    let mut sources = String::new();
    for folder in ["node", "raft", "storage"] {
        read_sources(&repository().join(folder), &mut sources);
    }
    let page = fs::read_to_string(repository().join("docs/reference/metrics.md")).unwrap();
    let mut metrics = BTreeSet::new();
    for row in page.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let name = cells[1].trim_matches('`');
        // The page may still have a metric that the nodes no longer have.
        if !sources.contains(&format!("\"{name}\"")) {
            continue;
        }
        metrics.insert(name.to_owned());
        for label in cells[3].split('`').skip(1).step_by(2) {
            metrics.insert(format!("{name}{{{label}}}"));
        }
    }
    check("metrics", &metrics);
}

fn read_sources(folder: &Path, sources: &mut String) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            read_sources(&path, sources);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.push_str(&fs::read_to_string(&path).unwrap());
        }
    }
}

#[test]
fn headers_of_the_interface_stay() {
    let source = fs::read_to_string(repository().join("proto/src/headers.rs")).unwrap();
    let constants = source.lines().filter(|line| line.starts_with("pub const "));
    let texts = constants.filter_map(|line| line.split('"').nth(1));
    let names = texts.filter(|text| text.starts_with("x-snakepit-"));
    check("headers", &names.map(str::to_owned).collect());
}
