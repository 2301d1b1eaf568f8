//! Backups of a running cluster: they contain every event, and faults are noticed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use rand::RngExt as _;
use serde_json::{Value as Json, json};
use snakepit_client::{NewSession, Registration};
use snakepit_cluster_tests::command::{fail, run, succeed};
use snakepit_cluster_tests::faults::Faults;
use snakepit_cluster_tests::{Cluster, Load, Spec, audit, seed};
use tempfile::TempDir;

/// Number of runs that are killed.
const KILLS: usize = 10;

/// A cluster, and folders for its backups and for copies of its keys.
struct Place {
    cluster: Cluster,
    dir: TempDir,
}

impl Place {
    async fn new(spec: Spec) -> Self {
        Self {
            cluster: Cluster::start(spec).await,
            dir: tempfile::tempdir().unwrap(),
        }
    }

    fn folder(&self) -> PathBuf {
        self.dir.path().join("backup")
    }

    fn keys(&self) -> PathBuf {
        self.dir.path().join("keys")
    }

    fn command(&self, arguments: &[&str]) -> Command {
        self.cluster.command_on(&self.cluster.up()[..1], arguments)
    }

    fn backup(&self) -> Command {
        self.command(&["backup", self.folder().to_str().unwrap()])
    }

    fn backup_with_keys(&self) -> Command {
        let mut command = self.backup();
        command.arg("--keys").arg(self.keys());
        command
            .arg("--config")
            .arg(self.cluster.node_ref(1).settings());
        command
    }

    /// Verify the backup. Returns its entry in the result.
    fn verify(&self) -> Json {
        let folder = self.folder();
        let verified =
            succeed(self.command(&["log", "verify", "--dir", folder.to_str().unwrap()])).0;
        verified[0].clone()
    }

    async fn write(&self, session: &str, values: i64) {
        let client = self.cluster.client();
        let registration = Registration {
            name: "x".into(),
            type_name: "integer".into(),
            value: json!(0),
            ..Registration::default()
        };
        client
            .register_variable(session, registration)
            .await
            .unwrap();
        for value in 0..values {
            client
                .set_variable(session, "x", &json!(value), None)
                .await
                .unwrap();
        }
    }

    async fn write_to_new_session(&self, session: &str, values: i64) {
        let client = self.cluster.client();
        client
            .create_session(session, None, Default::default())
            .await
            .unwrap();
        self.write(session, values).await;
    }
}

/// The names of the files in a folder that have a suffix.
fn files(folder: &Path, suffix: &str) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| name.ends_with(suffix)).collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn each_run_under_load_adds_the_new_events() {
    let place = Place::new(Spec::nodes(3)).await;
    let load = Load::begin(&place.cluster).await;
    let mut last = 0;
    for _ in 0..4 {
        load.progress(100).await;
        let made = succeed(place.backup()).0;
        assert_eq!(made["first"], json!(last + 1));
        last = made["last"].as_u64().unwrap();
        assert_eq!(made["logged"], json!(true));
    }
    load.end_and_check(&place.cluster).await;
    assert_eq!(files(&place.folder(), ".json").len(), 4);
    assert_eq!(files(&place.folder(), ".segment").len(), 4);

    // A restore gives the rows that the cluster had.
    let verified = place.verify();
    let (replay, _) = audit::replay(&place.cluster.client(), last).await;
    let digest = blake3::Hash::from(replay.rows_digest().unwrap().hash).to_hex();
    assert_eq!(verified["events"], json!(last));
    assert_eq!(verified["rows_digest"], json!(digest.as_str()));

    let status = succeed(place.command(&["cluster", "status"])).0;
    assert_eq!(status[0]["backup_position"], json!(last));
    assert!(status[0]["backup_ms"].as_u64().unwrap() > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_killed_run_the_next_one_is_complete() {
    let place = Place::new(Spec::nodes(1)).await;
    place.write_to_new_session("s", 500).await;
    let began = Instant::now();
    succeed(place.backup());
    let duration = began.elapsed();
    let mut random = seed::random(seed::choose(), 0);
    for number in 0..KILLS {
        place.write_to_new_session(&format!("s{number}"), 100).await;
        let mut killed = place.backup();
        let mut killed = killed.stdout(Stdio::null()).spawn().unwrap();
        tokio::time::sleep(duration.mul_f64(random.random_range(0.0..1.0))).await;
        killed.kill().unwrap();
        killed.wait().unwrap();
        let last = succeed(place.backup()).0["last"].as_u64().unwrap();
        let verified = place.verify();
        assert_eq!(
            (&verified["events"], &verified["ok"]),
            (&json!(last), &json!(true))
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_is_reported_and_leaves_no_files() {
    let place = Place::new(Spec::nodes(1)).await;
    place.write_to_new_session("s", 50).await;
    succeed(place.backup());
    let before = files(&place.folder(), "");
    let disk = Faults::new(place.dir.path(), place.dir.path());
    disk.writes_fail(true);
    let mut command = place.backup();
    disk.load_into(&mut command);
    let error = fail(command, 1);
    assert!(error.contains("No space left on device"), "{error}");
    assert_eq!(files(&place.folder(), ""), before);
    succeed(place.backup());
    assert_eq!(place.verify()["ok"], json!(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_and_missing_files_are_named_and_repaired() {
    let place = Place::new(Spec::nodes(1)).await;
    let folder = place.folder();
    for session in ["a", "b"] {
        place.write_to_new_session(session, 20).await;
        succeed(place.backup());
    }
    let verify = || place.command(&["log", "verify", "--dir", folder.to_str().unwrap()]);
    let first = folder.join(&files(&folder, ".segment")[0]);
    let name = first.file_name().unwrap().to_str().unwrap();
    let bytes = fs::read(&first).unwrap();

    fs::remove_file(&first).unwrap();
    let error = fail(verify(), 1);
    assert!(error.contains(name), "{error}");
    let mut changed = bytes.clone();
    changed[bytes.len() / 2] ^= 1;
    fs::write(&first, changed).unwrap();
    let (output, _) = run(verify());
    assert_eq!(output.status.code(), Some(1));
    let verified = String::from_utf8(output.stdout).unwrap();
    assert!(verified.contains(name), "{verified}");
    assert_eq!(succeed(place.backup()).0["repaired"], json!(1));
    succeed(verify());
    // Any one file may be lost.
    for name in files(&folder, "") {
        fs::remove_file(folder.join(name)).unwrap();
        let last = succeed(place.backup()).0["last"].clone();
        assert_eq!(place.verify()["events"], last);
    }

    // The folder belongs to one cluster.
    for name in files(&folder, ".json") {
        let path = folder.join(name);
        let mut manifest: Json = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        manifest["cluster_id"] = json!("other");
        manifest.as_object_mut().unwrap().remove("checksum");
        fs::write(&path, manifest.to_string()).unwrap();
    }
    let error = fail(place.backup(), 2);
    assert!(error.contains("has backups of cluster other"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_copied_on_request_and_destroyed_after_an_erasure() {
    let place = Place::new(Spec::nodes(1)).await;
    for subject in ["ada", "bo"] {
        let session = NewSession {
            subject: subject.into(),
            ..NewSession::default()
        };
        let id = format!("sealed:{subject}");
        place
            .cluster
            .client()
            .open_session(&id, session)
            .await
            .unwrap();
        place.write(&id, 5).await;
    }
    let (output, warning) = run(place.backup());
    assert_eq!(output.status.code(), Some(1), "{warning}");
    assert!(
        warning.contains("were copied")
            && warning.contains("no key backup is recorded for 2 subjects"),
        "{warning}"
    );
    assert!(!place.keys().exists());

    assert_eq!(succeed(place.backup_with_keys()).0["keys"], json!(2));
    let own = place.cluster.node_ref(1).data().join("keys");
    let copies = files(&place.keys(), ".key");
    assert_eq!(copies, files(&own, ".key"));
    for name in &copies {
        let copy = fs::read(place.keys().join(name)).unwrap();
        assert_eq!(copy, fs::read(own.join(name)).unwrap());
    }

    // Only the key of the erased subject is destroyed, also in the copy.
    place.cluster.client().erase_subject("ada").await.unwrap();
    assert_eq!(succeed(place.backup_with_keys()).0["keys"], json!(1));
    let left = files(&place.keys(), ".key");
    assert_eq!((left.len(), &left), (1, &files(&own, ".key")));

    // Settings of a node of another cluster are refused.
    let mut command = place.backup();
    let other = Cluster::prepare(Spec::nodes(1));
    command.arg("--keys").arg(place.keys());
    command.arg("--config").arg(other.node_ref(1).settings());
    let error = fail(command, 1);
    assert!(
        error.contains("is not the data directory of a node"),
        "{error}"
    );
}
