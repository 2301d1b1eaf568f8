//! Restores and audits that begin at a base.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::Value as Json;
use snakepit_cluster_tests::command::printed;
use snakepit_cluster_tests::deadline::within;

use super::*;

/// Bases are made with a low priority, so a busy machine delays them.
const LONG: Duration = Duration::from_secs(200);

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn random_text(length: usize) -> Json {
    json!(String::from_iter(
        (0..length).map(|_| rand::random_range('#'..='Z'))
    ))
}

fn files(folder: &Path, extension: &str) -> Vec<std::path::PathBuf> {
    let paths = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|own| own == extension))
        .collect()
}

/// The sizes of all files by inode, because snapshots are hard links.
fn sizes(path: &Path) -> BTreeMap<u64, u64> {
    let file = path.metadata().unwrap();
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flat_map(|entry| sizes(&entry.unwrap().path()))
            .collect(),
        Err(_) => [(file.ino(), file.len())].into(),
    }
}

fn bytes(path: &Path) -> u64 {
    sizes(path).values().sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_are_lost_under_load_and_restored_onto_a_small_disk() {
    let (share, keys) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (folder, keys) = (text(share.path()), text(keys.path()));
    let mut cluster = Cluster::start(spec(3, share.path())).await;
    let settings = cluster.node_ref(1).settings();
    let settings = text(&settings);
    cluster.succeed(&words("session create sealed:s --subject ada --ttl 1d"));
    cluster.succeed(&words("var set x secret -s sealed:s"));
    write(&cluster, "old", 30).await;
    let (before, early) = (past(&cluster, 1), cluster.agree().await.position);
    let state_then = format!("log state --at {early}");
    let state = cluster.succeed(&words(&state_then)).0;
    cluster.succeed(&["backup", folder, "--keys", keys, "--config", settings]);
    write(&cluster, "new", 0).await;
    let client = cluster.client();
    for _ in 0..64 {
        let set = client
            .set_variable("new", "x", &random_text(100_000), None)
            .await;
        set.unwrap();
    }
    let filled = cluster.agree().await.position;

    let acknowledged = AtomicU64::new(0);
    let load = async {
        for number in 0..=i32::MAX {
            // The first writes make a base due. Later ones are small and rare, so that a slow machine gives the same size.
            let (length, pause_ms) = if number < 150 { (1_000, 5) } else { (1, 200) };
            let value = random_text(length);
            if let Ok(set) = client.set_variable("new", "x", &value, None).await {
                acknowledged.store(set.value, Ordering::Relaxed);
            }
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    };
    let confirm = async {
        within(
            LONG,
            "the large values are in indexed segments before a base",
            || async {
                let names = client.bases().await.map_err(|error| error.to_string())?;
                let base = names
                    .last()
                    .and_then(|name| name.split('-').nth(1)?.parse().ok());
                let reached = cluster
                    .try_status(1)
                    .await?
                    .backup_position
                    .min(base.unwrap_or(0));
                (reached > filled).then_some(()).ok_or(reached.to_string())
            },
        )
        .await;
        // The next round may already have chosen its last event, but the one after it has this write.
        let (version, end) = (
            acknowledged.load(Ordering::Relaxed),
            client.checkpoint(0).await.unwrap().size,
        );
        let confirmed = within(LONG, "the leader confirms the upload", || async {
            let statuses = cluster.statuses().await?;
            let position = statuses
                .into_iter()
                .filter_map(|status| status.archive?.position)
                .max();
            position
                .filter(|position| *position >= end)
                .ok_or(format!("{position:?}"))
        });
        (version, confirmed.await)
    };
    let (version, confirmed) = tokio::select! {
        () = load => unreachable!(),
        result = confirm => result,
    };
    let all = cluster.ids();
    cluster.kill(&all);
    all.iter().for_each(|id| cluster.node_ref(*id).lose_disk());

    let (restored, notes) =
        cluster.succeed(&["restore", folder, "--keys", keys, "--config", settings]);
    assert!(restored["events"].as_u64() >= Some(confirmed), "{restored}");
    assert!(notes.contains(&format!("stay in {folder}")), "{notes}");
    let history: u64 = files(share.path(), "segment")
        .iter()
        .map(|path| bytes(path))
        .sum();
    let size = bytes(&cluster.node_ref(1).data());
    println!("the restored directory has {size} bytes, the history {history}");
    assert!(size < history / 5);
    cluster.succeed(&["log", "verify", "--dir", folder]);
    cluster.restart(&[1]).await;
    let client = cluster.client_of(1);
    assert!(client.get_variable("new", "x").await.unwrap().value.version >= version);
    assert_eq!(
        client
            .get_variable("sealed:s", "x")
            .await
            .unwrap()
            .value
            .value,
        "secret"
    );
    assert_eq!(past(&cluster, 1), before);
    client.prove_inclusion(7, 0).await.unwrap();
    assert_eq!(cluster.succeed(&words(&state_then)).0, state);
    assert_eq!(cluster.succeed(&words("log verify")).0[0]["base"], 0);
    let since = cluster.succeed(&words("log verify --since 0s")).0;
    assert!(since[0]["base"].as_u64() > Some(filled), "{since}");

    // Without the old events, only a base can give this answer.
    let now = format!("log diff {} {}", restored["base"], restored["events"]);
    let diff = cluster.succeed(&words(&now)).0;
    cluster.node(1).stop();
    let damage = |path: &Path| {
        let intact = fs::read(path).unwrap();
        fs::write(path, vec![0; intact.len()]).unwrap();
        intact
    };
    // If the manual backup overlapped with an upload, both have saved the first events.
    let mut first = files(share.path(), "segment");
    first.retain(|path| text(path).contains("events-1-"));
    let intact = Vec::from_iter(first.iter().map(|path| damage(path)));
    assert_eq!(
        cluster.succeed(&words(&format!("{now} --dir {folder}"))).0,
        diff
    );
    fail(
        cluster.command(&["backup", folder, "--rehearse", "--keys", keys]),
        1,
    );
    for path in &first {
        fs::remove_file(path).unwrap();
    }
    fail(cluster.command(&["log", "verify", "--dir", folder]), 1);
    cluster.node_ref(1).lose_disk();
    let (_, notes) = cluster.succeed(&["restore", folder, "--keys", keys, "--config", settings]);
    assert!(notes.contains("the events 1 to "), "{notes}");
    for (path, bytes) in first.iter().zip(intact) {
        fs::write(path, bytes).unwrap();
    }
    cluster.succeed(&["backup", folder, "--rehearse", "--keys", keys]);
    for path in files(share.path(), "base") {
        damage(&path);
    }
    let (same, notes) = cluster.succeed(&words(&format!("{now} --dir {folder}")));
    assert!(
        same == diff && notes.contains("a base cannot be used"),
        "{notes}"
    );
    let (output, _) = cluster.run(&["log", "verify", "--dir", folder]);
    let printed = printed(&output);
    assert_eq!(output.status.code(), Some(1), "{printed}");
    assert!(printed.contains(".base is missing or damaged"), "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_backup_begins_with_a_base_if_events_are_lost() {
    let dir = tempfile::tempdir().unwrap();
    let folder = text(dir.path());
    let mut cluster = Cluster::start(Spec::nodes(1)).await;
    write(&cluster, "old", 30).await;
    cluster.succeed(&words("log archive --through 20"));
    cluster.succeed(&words("log archive --through 30"));
    let lost = eventually("the events are moved", || async {
        let (_, segments) = cluster.client().segments().await.unwrap();
        let is_moved = segments.iter().all(|segment| segment.standing == "moved");
        is_moved.then(|| segments[0].file.clone()).ok_or(segments)
    })
    .await;
    write(&cluster, "new", 260).await;
    cluster.node(1).stop();
    fs::remove_file(lost).unwrap();
    cluster.node(1).start();
    eventually("the loss is known", || async {
        let missing = cluster.try_status(1).await?.missing.unwrap_or_default();
        (missing.lost_segments == 1)
            .then_some(())
            .ok_or(format!("{missing:?}"))
    })
    .await;
    let (copied, notes) = cluster.succeed(&["backup", folder]);
    assert!(
        copied["lost"] == 20 && notes.contains("begins with a base"),
        "{copied} {notes}"
    );
    cluster.succeed(&words("var set x last -s old"));
    cluster.succeed(&["backup", folder]);
    let (_, notes) = cluster.succeed(&["log", "verify", "--dir", folder]);
    assert!(notes.contains("lacks the events before 21"), "{notes}");
    let base = files(dir.path(), "base").remove(0);
    let intact = fs::read(&base).unwrap();
    fs::write(&base, vec![0; intact.len()]).unwrap();
    let refusal = fail(cluster.command(&["backup", folder]), 1);
    assert!(refusal.contains("base that replaces them"), "{refusal}");
    fs::write(&base, intact).unwrap();
    let kept = words("log replay --from 21 --to 290");
    let before = output_of(cluster.command(&kept)).0;

    cluster.kill(&[1]);
    cluster.node_ref(1).lose_disk();
    let settings = cluster.node_ref(1).settings();
    let (restored, _) = cluster.succeed(&["restore", folder, "--config", text(&settings)]);
    assert_eq!(restored["lost"], 20);
    cluster.node(1).start();
    assert_eq!(
        cluster.succeed(&words("var get x -s old")).0["value"],
        "last"
    );
    assert_eq!(output_of(cluster.command(&kept)).0, before);
    let printed = fail(cluster.command(&words("log replay --session old")), 1);
    assert!(printed.contains("is archived"), "{printed}");
}
