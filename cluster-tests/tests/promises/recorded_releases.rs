//! Data of earlier releases, recorded in `earlier/`. See the README there.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value as Json;
use snakepit_cluster_tests::isolated::{can_isolate, isolated};
use snakepit_cluster_tests::programs;

use super::earlier;

fn opens(format: &str, name: &str, options: &[&str]) {
    if !can_isolate() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let python = programs::python();
    let mut script = earlier::command(&python, &python);
    script.arg(earlier::folder().join("open.py"));
    script.args([format, name]).arg(folder.path()).args(options);
    assert!(script.status().unwrap().success(), "see the output above");
}

#[test]
fn data_of_a_stopped_node_opens() {
    opens("format-1", "stopped", &[]);
}

#[test]
fn data_of_killed_nodes_opens() {
    opens("format-1", "cluster", &[]);
}

#[test]
fn a_stopped_node_of_format_0_is_converted() {
    opens("format-0", "stopped", &["restore"]);
}

#[test]
fn killed_nodes_of_format_0_are_converted() {
    opens("format-0", "cluster", &["restore"]);
}

/// This also shows that no acknowledged write is missing.
#[test]
fn killed_nodes_are_restored() {
    opens("format-1", "cluster", &["restore"]);
}

/// This also uses the backup, the exports, the tokens, and the data of the frameworks.
#[test]
fn a_stopped_node_of_format_2_opens() {
    opens("format-2", "stopped", &[]);
}

#[test]
fn killed_nodes_of_format_2_open() {
    opens("format-2", "cluster", &[]);
}

#[test]
fn killed_nodes_of_format_2_are_restored() {
    opens("format-2", "cluster", &["restore"]);
}

/// This also lets the recorded jobs run, in the opened cluster and in its restored backup.
#[test]
fn a_stopped_node_of_format_3_opens() {
    opens("format-3", "stopped", &[]);
}

#[test]
fn killed_nodes_of_format_3_open() {
    opens("format-3", "cluster", &[]);
}

/// This also rolls back the recorded release, reads dropped events, and restores the continuous backup.
#[test]
fn a_stopped_node_of_format_4_opens() {
    opens("format-4", "stopped", &[]);
}

#[test]
fn killed_nodes_of_format_4_open() {
    opens("format-4", "cluster", &[]);
}

/// This also wakes the waiting jobs, continues the agent's chats, and verifies the signed exports.
#[test]
fn a_stopped_node_of_format_5_opens() {
    opens("format-5", "stopped", &[]);
}

#[test]
fn killed_nodes_of_format_5_open() {
    opens("format-5", "cluster", &[]);
}

/// This also continues the open workflows, and verifies the receipts.
#[test]
fn a_stopped_node_of_format_6_opens() {
    opens("format-6", "stopped", &[]);
}

#[test]
fn killed_nodes_of_format_6_open() {
    opens("format-6", "cluster", &[]);
}

#[test]
fn a_stopped_node_of_format_7_opens() {
    opens("format-7", "stopped", &[]);
}

#[test]
fn killed_nodes_of_format_7_open() {
    opens("format-7", "cluster", &[]);
}

/// This also continues the declared schedules, and uses the pinned events without the archive.
#[test]
fn a_stopped_node_of_format_8_opens() {
    opens("format-8", "stopped", &[]);
}

#[test]
fn killed_nodes_of_format_8_open() {
    opens("format-8", "cluster", &[]);
}

/// This also serves the fleet again, and starts a node whose Raft log has lost its WAL.
#[test]
fn a_stopped_node_of_format_9_opens() {
    opens("format-9", "stopped", &[]);
}

#[test]
fn killed_nodes_of_format_9_open() {
    opens("format-9", "cluster", &[]);
}

/// This also checks the removals of history, and finishes the journals again in the restored archive.
#[test]
fn a_stopped_node_of_format_10_opens() {
    opens("format-10", "stopped", &[]);
}

#[test]
fn killed_nodes_of_format_10_open() {
    opens("format-10", "cluster", &[]);
}

/// Unpack a recorded cluster.
fn unpack(format: &str, name: &str, folder: &Path) {
    let archive = earlier::folder()
        .join(format)
        .join(format!("{name}.tar.xz"));
    let mut tar = Command::new("tar");
    let unpacked = tar.arg("-C").arg(folder).arg("-xf").arg(archive);
    assert!(unpacked.status().unwrap().success());
}

/// Restore the data directory of one node of a recorded cluster. Returns the result, or the error.
fn restore(format: &str, node: u64, options: &[&str]) -> Result<Json, String> {
    let folder = tempfile::tempdir().unwrap();
    unpack(format, "cluster", folder.path());
    let (config, data) = (folder.path().join("new.toml"), folder.path().join("new"));
    let settings = format!("[node]\nid = 1\ncluster_id = \"c\"\ndata_dir = {data:?}\n");
    std::fs::write(&config, settings).unwrap();
    let run = |line: &[&str], dir: &Path| {
        let mut program = isolated(programs::snakepit());
        let output = program.args(line).arg(dir).args(["-o", "json"]).output();
        let output = output.unwrap();
        match output.status.success() {
            true => Ok(serde_json::from_slice::<Json>(&output.stdout).unwrap()),
            false => Err(String::from_utf8(output.stderr).unwrap()),
        }
    };
    let old = folder.path().join(format!("cluster/node-{node}/data"));
    let line = ["restore", "--config", config.to_str().unwrap()];
    let restored = run(&[&line[..], options].concat(), &old)?;
    // The rows must result from the events.
    run(&["log", "verify", "--dir"], &data).unwrap();
    Ok(restored)
}

#[test]
fn each_single_disk_can_be_restored() {
    if !can_isolate() {
        return;
    }
    // Each node had all 837 events, or at least their log entries.
    for node in [1, 2, 4] {
        let restored = restore("format-1", node, &[]).unwrap();
        assert_eq!(restored["events"], 837);
        assert_eq!(restored["may_lack_writes"], true);
    }
    let earlier = restore("format-1", 2, &["--at", "300"]).unwrap();
    assert_eq!(earlier["events"], 300);

    // This release cannot read the commands of the first one, only its events.
    assert_eq!(restore("format-0", 3, &[]).unwrap()["events"], 837);
    let error = restore("format-0", 1, &[]).unwrap_err();
    assert!(
        error.contains("start the node with that release"),
        "{error}"
    );
    let applied = restore("format-0", 1, &["--at", "778"]).unwrap();
    assert_eq!(applied["events"], 778);
}

#[test]
fn each_single_disk_of_format_2_can_be_restored() {
    if !can_isolate() {
        return;
    }
    // Each node had log entries that it had not applied. Only node 1 had the last one. Node 5 has no vote.
    for (node, events) in [(1, 934), (2, 933), (4, 933), (5, 933)] {
        let restored = restore("format-2", node, &[]).unwrap();
        assert_eq!(restored["events"], events, "node {node}");
        assert_eq!(restored["may_lack_writes"], true, "node {node}");
    }
    let earlier = restore("format-2", 2, &["--at", "300"]).unwrap();
    assert_eq!(earlier["events"], 300);
}

/// Nodes do not convert data by themselves, because the old release could not read it any more.
#[test]
fn data_of_format_0_is_refused_without_a_change() {
    if !can_isolate() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    unpack("format-0", "stopped", folder.path());
    let node = folder.path().join("stopped/node-1");
    let settings = std::fs::read_to_string(node.join("node.toml")).unwrap();
    let recorded = "/var/tmp/snakepit/format-0";
    let settings = settings.replace(recorded, folder.path().to_str().unwrap());
    std::fs::write(node.join("node.toml"), settings).unwrap();

    let before = contents(folder.path());
    let mut program = isolated(programs::snakepit());
    let output = program
        .arg("node")
        .arg("--config")
        .arg(node.join("node.toml"))
        .output()
        .unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success(), "{error}");
    for part in ["format version 1", "snakepit cluster up --from"] {
        assert!(error.contains(part), "{part}: {error}");
    }
    assert!(contents(folder.path()) == before, "the data has changed");
}

/// All files and links below a folder, with their content.
fn contents(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && !path.is_symlink() {
            found.extend(contents(&path));
        }
        let content = std::fs::read(&path).unwrap_or_default();
        found.insert(path, content);
    }
    found
}
