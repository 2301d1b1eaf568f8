//! A cluster that signs its event log.

use serde_json::json;
use tempfile::TempDir;

use crate::command::{snakepit, succeed, text};
use crate::{Cluster, Spec};

/// A cluster with a signing key. Also returns the folder of the key, and the public key.
pub async fn signing_cluster() -> (Cluster, TempDir, String) {
    let dir = tempfile::tempdir().expect("the folder for temporary files can be written");
    let key = dir.path().join("cluster.key");
    let mut keygen = snakepit(&["log", "keygen", text(&key), "-o", "json"]);
    let (output, _) = succeed(keygen.args(["--name", "snakepit/tested"]));
    let public = output["key"].as_str().expect("it prints the key");
    let spec = Spec::nodes(3)
        .quick_elections()
        .set("audit.signing_key", json!(text(&key)));
    (Cluster::start(spec).await, dir, public.to_owned())
}
