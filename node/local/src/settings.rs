//! The settings file of each node.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use snakepit_client::Endpoint;
use snakepit_evidence::checkpoint::{KeyError, SigningKey, origin};
use snakepit_proto::{pool_defaults, text};
use snakepit_report::{Error, Result, failed, file};

use crate::layout::Layout;
use crate::record::{NodeRecord, POOL, Record};

/// Write the settings of all nodes, and create the key that signs checkpoints unless it exists.
pub fn write(layout: &Layout, record: &Record) -> Result {
    if !layout.signing_key().exists() {
        save_keys(layout, SigningKey::generate(&origin(&record.cluster_id)))?;
    }
    let mut nodes = record.nodes.iter();
    nodes.try_for_each(|node| write_node(layout, record, node))
}

/// Copy the settings files that the user has changed, before [`write`] replaces them. Returns the copies.
pub fn keep_changed(layout: &Layout, record: &Record) -> Result<Vec<PathBuf>> {
    let mut copies = Vec::new();
    for node in &record.nodes {
        let (path, written) = (layout.settings(node.id), render(layout, record, node)?);
        if let Some(bytes) = fs::read(&path).ok().filter(|it| it != written.as_bytes()) {
            let copy = path.with_added_extension("old");
            file::write(&copy, &bytes)?;
            copies.push(copy);
        }
    }
    Ok(copies)
}

/// Write the settings of one node.
pub fn write_node(layout: &Layout, record: &Record, node: &NodeRecord) -> Result {
    let dir = layout.node(node.id);
    // Only the user may read the directory, because the settings of pools can contain secrets.
    let created = fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&dir);
    created.map_err(Error::file("create directory", &dir))?;
    let text = render(layout, record, node)?;
    file::write(&layout.settings(node.id), text.as_bytes())
}

/// Correct the paths in the settings of a node if the cluster's directory was moved or copied. Otherwise the node would
/// use the old directory, or start with an empty one.
pub(crate) fn follow_directory(layout: &Layout, id: u64) -> Result {
    let path = layout.settings(id);
    let text = text::read(&path).map_err(Error::file("read", &path))?;
    match with_new_paths(&text, layout, id) {
        Some(new) if new != text => file::write(&path, new.as_bytes()),
        _ => Ok(()),
    }
}

/// Whether the settings file of a node sets `listen.web`.
pub(crate) fn has_web(layout: &Layout, id: u64) -> bool {
    let text = text::read(layout.settings(id)).unwrap_or_default();
    let settings: toml::Table = text.parse().unwrap_or_default();
    settings
        .get("listen")
        .is_some_and(|listen| listen.get("web").is_some())
}

/// The settings with the paths of this directory. `None` if they cannot be parsed; the node reports the error. The
/// signing key is in the directory for which the settings were written. Paths outside of it stay as they are.
pub(crate) fn with_new_paths(text: &str, layout: &Layout, id: u64) -> Option<String> {
    let settings: toml::Table = text.parse().ok()?;
    let key = Path::new(settings.get("audit")?.get("signing_key")?.as_str()?);
    let old = Layout::new(key.parent()).ok()?;
    let data = Path::new(settings.get("node")?.get("data_dir")?.as_str()?);
    // A user may keep a key with the same name elsewhere.
    if old.signing_key() != key || (old.data(id) != data && key.exists()) {
        return None;
    }
    let paths = [
        (old.signing_key(), layout.signing_key()),
        (old.node_key(), layout.node_key()),
        (old.data(id), layout.data(id)),
    ];
    let mut text = text.to_owned();
    for (old, new) in paths {
        text = text.replace(&quoted(old.to_str()?), &quoted(new.to_str()?));
    }
    Some(text)
}

fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

/// Write a key that signs checkpoints, and the public key that verifies them.
pub fn save_keys(layout: &Layout, key: Result<SigningKey, KeyError>) -> Result {
    let path = layout.signing_key();
    let key = key.map_err(|error| failed!("cannot create {}: {error}", path.display()))?;
    let public = layout.verifying_key();
    fs::write(&public, key.verifying().to_text() + "\n").map_err(Error::file("write", &public))?;
    key.save(&path).map_err(Error::failed)
}

/// The port of an address at another host.
fn at_host(host: &str, address: &str) -> String {
    let port = address.rsplit_once(':').map_or("", |(_, port)| port);
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

/// Check the value of `--address`.
pub fn host(text: &str) -> Result<String, String> {
    let is_address = text.parse::<IpAddr>().is_ok();
    let is_name = !text.contains(':') && at_host(text, ":1").parse::<Endpoint>().is_ok();
    match is_address || is_name {
        true => Ok(text.to_owned()),
        false => Err("it must be a host name or an IP address, without a port".into()),
    }
}

pub(crate) fn render(layout: &Layout, record: &Record, node: &NodeRecord) -> Result<String> {
    let quoted_path = |path: PathBuf| match path.to_str() {
        Some(path) => Ok(quoted(path)),
        None => Err(Error::usage(format!(
            "{} is not UTF-8; hint: use a different --dir",
            path.display()
        ))),
    };
    let addresses = [&node.client, &node.peer, &node.http];
    let (mut node_key, mut advertise) = (String::new(), String::new());
    let mut listen = addresses.map(|address| quoted(address));
    if let Some(host) = &record.address {
        node_key = format!("key = {}\n", quoted_path(layout.node_key())?);
        let [client, peer, http] = addresses.map(|address| quoted(&at_host(host, address)));
        advertise = format!("\n[advertise]\nclient = {client}\npeer = {peer}\nhttp = {http}\n");
        // Commands on this machine connect to loopback.
        let any = if host.contains(':') { "::" } else { "0.0.0.0" };
        listen = addresses.map(|address| quoted(&at_host(any, address)));
    }
    let [client, peer, http] = listen;
    let mut text = format!(
        "# written by `snakepit cluster up`

[node]
id = {id}
cluster_id = {cluster_id}
data_dir = {data_dir}
same_user_only = true
{node_key}
[listen]
client = {client}
peer = {peer}
http = {http}
{advertise}
[audit]
signing_key = {signing_key}
",
        id = node.id,
        cluster_id = quoted(&record.cluster_id),
        data_dir = quoted_path(layout.data(node.id))?,
        signing_key = quoted_path(layout.signing_key())?,
    );
    let raft = &record.raft;
    // A leader is replaced after 12 to 16 missed heartbeats: 8 for its lease, and 4 to 8 for the timeout.
    let heartbeats = |count: u64| Some(raft.heartbeat_interval_ms? * count);
    let raft = [
        ("heartbeat_interval_ms", heartbeats(1)),
        ("election_timeout_min_ms", heartbeats(4)),
        ("election_timeout_max_ms", heartbeats(8)),
        ("snapshot_entries", raft.snapshot_entries),
        ("log_entries_kept", raft.log_entries_kept),
    ];
    let raft = raft.into_iter();
    let raft = raft.filter_map(|(name, value)| Some(format!("{name} = {}\n", value?)));
    let raft: String = raft.collect();
    if !raft.is_empty() {
        text += &format!("\n[raft]\n{raft}");
    }
    if let Some(pool) = &record.pool {
        let (adapter, python) = (quoted(&pool.adapter), quoted(&pool.python));
        text += &format!(
            "
[[pool]]
name = {POOL:?}
adapter = {adapter}
size = {size}
python = {python}
",
            size = pool.workers
        );
        if let Some(cwd) = &pool.cwd {
            text += &format!("cwd = {}\n", quoted(cwd));
        }
        if let Some(slots) = pool.slots.filter(|slots| *slots > 1) {
            // `concurrency` is implied, but existing node.toml files have it, and would otherwise count as edited.
            text += &format!("slots = {slots}\nconcurrency = \"thread\"\n");
        }
        if pool.has_defaults {
            text.extend(pool_defaults::all().map(|(name, value)| format!("{name} = {value}\n")));
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::PoolSpec;

    #[test]
    fn settings_follow_a_moved_directory() {
        let record = Record::new(2, 7001);
        let at = |dir: &str| Layout::new(Some(Path::new(dir))).unwrap();
        let text = render(&at("/old"), &record, &record.nodes[1]).unwrap();
        let moved = with_new_paths(&text, &at("/new \"x"), 2).unwrap();
        let expected = render(&at("/new \"x"), &record, &record.nodes[1]).unwrap();
        assert_eq!(moved, expected);
        // The user keeps the data on another disk, and added a setting.
        let own = text.replace("/old/node-2/data", "/disk/node-2/data") + "\n[session]\n";
        let moved = with_new_paths(&own, &at("/new"), 2).unwrap();
        assert_eq!(moved, own.replace("/old/cluster.key", "/new/cluster.key"));
    }

    #[test]
    fn only_changed_settings_are_copied() {
        let dir = tempfile::tempdir().unwrap();
        let (layout, record) = (Layout::new(Some(dir.path())).unwrap(), Record::new(2, 7001));
        write(&layout, &record).unwrap();
        let own = fs::read_to_string(layout.settings(2)).unwrap() + "[limits]\n";
        fs::write(layout.settings(2), &own).unwrap();
        let copies = keep_changed(&layout, &record).unwrap();
        assert_eq!(copies, [layout.node(2).join("node.toml.old")]);
        assert_eq!(fs::read_to_string(&copies[0]).unwrap(), own);
    }

    #[test]
    fn nodes_accept_their_settings_file() {
        let mut record = Record::new(2, 7001);
        record.cluster_id = "c-1".into();
        record.raft.heartbeat_interval_ms = Some(50);
        record.raft.log_entries_kept = Some(100);
        record.pool = Some(PoolSpec {
            workers: 2,
            adapter: "a.b".into(),
            python: "py\"thon".into(),
            cwd: Some("/project".into()),
            slots: Some(8),
            has_defaults: true,
        });
        let layout = Layout::new(Some(Path::new("/d"))).unwrap();
        let text = render(&layout, &record, &record.nodes[1]).unwrap();
        let expected = r#"# written by `snakepit cluster up`

[node]
id = 2
cluster_id = "c-1"
data_dir = "/d/node-2/data"
same_user_only = true

[listen]
client = "127.0.0.1:7002"
peer = "127.0.0.1:7102"
http = "127.0.0.1:7202"

[audit]
signing_key = "/d/cluster.key"

[raft]
heartbeat_interval_ms = 50
election_timeout_min_ms = 200
election_timeout_max_ms = 400
log_entries_kept = 100

[[pool]]
name = "default"
adapter = "a.b"
size = 2
python = 'py"thon'
cwd = "/project"
slots = 8
concurrency = "thread"
cancel_grace_ms = 30000
drain_timeout_ms = 300000
typed_results = true
"#;
        assert_eq!(text, expected);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        fs::write(&path, text).unwrap();
        let flags = snakepit_config::Flags {
            config: Some(path),
            ..Default::default()
        };
        let settings = snakepit_config::Settings::load(&flags, std::iter::empty()).unwrap();
        assert_eq!((settings.node.id, settings.pools.len()), (2, 1));

        record.address = Some("10.0.0.1".into());
        let text = render(&layout, &record, &record.nodes[1]).unwrap();
        fs::write(flags.config.as_ref().unwrap(), text).unwrap();
        let settings = snakepit_config::Settings::load(&flags, std::iter::empty()).unwrap();
        let address = settings.address("");
        assert_eq!(
            (address.client, address.peer),
            ("10.0.0.1:7002".into(), "10.0.0.1:7102".into())
        );
        assert_eq!(settings.listen.client, "0.0.0.0:7002".parse().unwrap());
        assert!(host("::1").is_ok() && host("node-1").is_ok() && host("a:7001").is_err());
    }
}
