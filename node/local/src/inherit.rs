//! The keys and settings that a restored local cluster takes over from the stopped one. The operator may delete the old
//! directory afterwards, so nothing may still refer to its files.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use snakepit_proto::files::{self, Readers};
use snakepit_proto::text;
use snakepit_report::{Error, Result, failed, file};
use toml::{Table, Value};

use crate::layout::Layout;
use crate::record::{NodeRecord, POOL, Record};
use crate::settings;

/// A section, and the name of a setting in it. The section `pool` stands for the default pool.
pub type Setting = (&'static str, &'static str);

/// The settings that follow from a node's ports and from the cluster's address.
pub const ADDRESSES: [Setting; 6] = [
    ("listen", "client"),
    ("listen", "peer"),
    ("listen", "http"),
    ("advertise", "client"),
    ("advertise", "peer"),
    ("advertise", "http"),
];
/// Two nodes can't share these either.
const WEB_ADDRESSES: [Setting; 2] = [("listen", "web"), ("advertise", "web")];
/// These say which node this is, and how it finds its cluster.
const IDENTITY: [Setting; 4] = [
    ("node", "id"),
    ("node", "cluster_id"),
    ("node", "data_dir"),
    ("node", "join"),
];
/// Two logs must never share these places. The size limit depends on the archive.
const ARCHIVES: [Setting; 4] = [
    ("archive", "url"),
    ("archive", "local_bytes_max"),
    ("audit", "archive_dir"),
    ("audit", "checkpoint_dir"),
];
/// The settings that name a file, which is copied if it is in the cluster's directory. So is each pool's `env_file`.
const FILES: [Setting; 4] = [
    ("node", "key"),
    ("audit", "signing_key"),
    ("listen", "certificate"),
    ("listen", "certificate_key"),
];

/// What the options of the command override.
#[derive(Debug, Default)]
pub struct Overrides {
    /// These settings follow from the new record.
    pub settings: Vec<Setting>,
    /// Whether the nodes get no pools.
    pub without_pools: bool,
}

/// A stopped local cluster.
#[derive(Debug)]
pub struct Predecessor {
    /// Its directory, which may have been moved.
    pub layout: Layout,
    /// Its record.
    pub record: Record,
}

impl Predecessor {
    /// The cluster in a directory, or the one to which a node's folder or data directory belongs.
    pub fn find(path: &Path) -> Result<Option<Self>> {
        let mut dirs = vec![path.canonicalize().map_err(Error::file("find", path))?];
        let node = dirs[0]
            .ancestors()
            .take(2)
            .find(|dir| Layout::node_id(dir).is_some());
        dirs.extend(node.and_then(Path::parent).map(Path::to_owned));
        for dir in dirs {
            let layout = Layout::new(Some(&dir))?;
            if let Some(record) = Record::find(&layout)? {
                return Ok(Some(Self { layout, record }));
            }
        }
        Ok(None)
    }

    /// The existing data directory of each node, wherever its settings have put it.
    pub fn data_dirs(&self) -> Vec<PathBuf> {
        let configured = |id| {
            let text = text::read(self.layout.settings(id)).ok()?;
            let moved = settings::with_new_paths(&text, &self.layout, id);
            let mut table: Table = moved.unwrap_or(text).parse().ok()?;
            Some(PathBuf::from(
                get(&mut table, ("node", "data_dir"))?.as_str()?,
            ))
        };
        let dirs = self.record.nodes.iter().filter_map(|node| {
            let mut dirs = [self.layout.data(node.id)]
                .into_iter()
                .chain(configured(node.id));
            dirs.find(|dir| dir.is_dir())
        });
        dirs.collect()
    }

    /// Write the keys and settings of the new cluster. Returns the settings of archives that were left out.
    pub fn hand_over(
        &self,
        layout: &Layout,
        record: &Record,
        overrides: &Overrides,
    ) -> Result<BTreeSet<String>> {
        for path in [Layout::node_key, Layout::signing_key, Layout::verifying_key] {
            copy(&path(&self.layout), &path(layout))?;
        }
        settings::write(layout, record)?;
        let mut left_out = BTreeSet::new();
        for node in &record.nodes {
            left_out.extend(self.write_node(layout, record, node, overrides)?);
        }
        Ok(left_out)
    }

    /// Replace a node's default settings with the old ones. An additional node gets those of the first old node.
    fn write_node(
        &self,
        layout: &Layout,
        record: &Record,
        node: &NodeRecord,
        overrides: &Overrides,
    ) -> Result<Vec<String>> {
        let Some(old) = self.record.node(node.id).ok().or(self.record.nodes.first()) else {
            return Ok(Vec::new());
        };
        let path = self.layout.settings(old.id);
        let old_text = match text::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            text => text.map_err(Error::file("read", &path))?,
        };
        let mut table: Table = old_text.parse().map_err(|error| {
            failed!("{} is not valid: {error}", path.display())
                .hint("correct that file, and run the command again")
        })?;
        let default_text = settings::render(layout, record, node)?;
        let mut defaults: Table = default_text.parse().map_err(Error::failed)?;

        self.copy_files(&mut table, layout)?;
        table.remove("member");
        let mut replaced = [&IDENTITY[..], &overrides.settings].concat();
        if old.client != node.client {
            replaced.extend(ADDRESSES.into_iter().chain(WEB_ADDRESSES));
        }
        if get(&mut table, ("node", "key")).is_none() {
            replaced.push(("node", "key"));
        }
        if overrides.without_pools {
            table.remove("pool");
        } else if replaced.iter().any(|(section, _)| *section == "pool") {
            add_default_pool(&mut table, &mut defaults);
        }
        for setting in replaced {
            let value = get(&mut defaults, setting).cloned();
            set(&mut table, setting, value);
        }
        let left_out = ARCHIVES
            .into_iter()
            .filter(|it| set(&mut table, *it, None).is_some());
        let left_out = left_out
            .map(|(section, name)| format!("{section}.{name}"))
            .collect();

        // Keep the comments and the order of a file that has exactly these settings.
        let moved_text = settings::with_new_paths(&old_text, layout, node.id);
        let mut texts = moved_text.into_iter().chain([default_text]);
        let text = texts.find(|text| text.parse::<Table>().is_ok_and(|it| it == table));
        let text = text.unwrap_or_else(|| table.to_string());
        file::write(&layout.settings(node.id), text.as_bytes())?;
        Ok(left_out)
    }

    /// Copy the files that the settings name in the old directory, and name the copies instead.
    fn copy_files(&self, table: &mut Table, layout: &Layout) -> Result {
        // The settings still name the directory in which the cluster last ran.
        let key = get(table, ("audit", "signing_key")).and_then(|it| it.as_str());
        let key = key
            .map(Path::new)
            .filter(|key| key.ends_with("cluster.key"));
        let former = key.and_then(Path::parent).map(Path::to_owned);
        let dirs = former
            .as_deref()
            .into_iter()
            .chain([self.layout.dir(), layout.dir()]);
        let dirs = Vec::from_iter(dirs);
        let take_over = |value: &mut Value| -> Result {
            let path = Path::new(value.as_str().unwrap_or_default());
            let names = dirs.iter().filter_map(|dir| path.strip_prefix(dir).ok());
            let mut names = names.filter(|name| self.layout.dir().join(name).is_file());
            if let Some(name) = names.next() {
                let new = layout.dir().join(name);
                copy(&self.layout.dir().join(name), &new)?;
                *value = new.to_string_lossy().as_ref().into();
            }
            Ok(())
        };
        for setting in FILES {
            get(table, setting).map_or(Ok(()), take_over)?;
        }
        let pools = table.get_mut("pool").and_then(Value::as_array_mut);
        let env_files = pools.into_iter().flatten();
        let mut env_files = env_files.filter_map(|pool| pool.get_mut("env_file"));
        env_files.try_for_each(take_over)
    }
}

/// Copy a file that may hold a secret, if it exists.
fn copy(from: &Path, to: &Path) -> Result {
    let bytes = match fs::read(from) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        bytes => bytes.map_err(Error::file("read", from))?,
    };
    let folder = files::parent(to);
    fs::create_dir_all(folder).map_err(Error::file("create directory", folder))?;
    files::replace(to, &bytes, Readers::Owner).map_err(Error::failed)
}

/// Add the default pool of the new record, unless the settings have one.
fn add_default_pool(table: &mut Table, defaults: &mut Table) {
    if section(table, "pool").is_none()
        && let Some(pool) = section(defaults, "pool")
        && let Value::Array(pools) = table.entry("pool").or_insert(Value::Array(Vec::new()))
    {
        pools.push(pool.clone().into());
    }
}

fn section<'a>(table: &'a mut Table, name: &str) -> Option<&'a mut Table> {
    match table.get_mut(name)? {
        Value::Array(pools) => {
            let mut pools = pools.iter_mut().filter_map(Value::as_table_mut);
            pools.find(|pool| pool.get("name").and_then(Value::as_str) == Some(POOL))
        }
        section => section.as_table_mut(),
    }
}

fn get(table: &mut Table, (name, key): Setting) -> Option<&mut Value> {
    section(table, name)?.get_mut(key)
}

/// Set or remove a setting, and return its previous value.
fn set(table: &mut Table, (name, key): Setting, value: Option<Value>) -> Option<Value> {
    let Some(value) = value else {
        return section(table, name)?.remove(key);
    };
    table.entry(name).or_insert(Table::new().into());
    section(table, name)?.insert(key.to_owned(), value)
}
