//! Creates a cluster on this machine, and starts its nodes.

use std::fs;
use std::path::PathBuf;

use snakepit_backup::restore::RestorePlan;
use snakepit_client::Client;
use snakepit_local::inherit::{ADDRESSES, Overrides, Setting};
use snakepit_local::spawn::{self, Started, Unready};
use snakepit_local::{BASE_PORT, Layout, NODES, PoolSpec, Record, check_ports, lock, settings};
use snakepit_proto::transport::NodeKeys;
use snakepit_report::format::counted;
use snakepit_report::{Error, Notes, Result, failed, tell};

use super::Members;
use super::from::{self, OldData};

/// What the user has chosen for a local cluster. All else stays as it was, or has its default.
#[derive(Debug, Default)]
pub struct ClusterOptions {
    /// Number of nodes.
    pub nodes: Option<u16>,
    /// The port for clients of the first node.
    pub base_port: Option<u16>,
    /// The host at which other machines reach this one.
    pub address: Option<String>,
    /// The leader's heartbeat interval.
    pub heartbeat_interval_ms: Option<u64>,
    /// A backup or a stopped cluster, and what to restore of it.
    pub from: Option<(PathBuf, RestorePlan)>,
    /// The settings of the default pool that options have chosen.
    pub pool_settings: Vec<Setting>,
    /// Whether the user has chosen no directory.
    pub is_default_dir: bool,
}

impl ClusterOptions {
    /// The settings of a stopped cluster that these options replace.
    fn overrides(&self) -> Overrides {
        let mut settings = self.pool_settings.clone();
        if self.address.is_some() {
            settings.extend(ADDRESSES);
        }
        if self.heartbeat_interval_ms.is_some() {
            settings.extend([
                ("raft", "heartbeat_interval_ms"),
                ("raft", "election_timeout_min_ms"),
                ("raft", "election_timeout_max_ms"),
            ]);
        }
        Overrides {
            settings,
            without_pools: self
                .from
                .as_ref()
                .is_some_and(|(_, plan)| plan.without_pools),
        }
    }
}

impl Members<'_> {
    /// Create the record of a new cluster, or apply the options to the existing one. `pool` gets the previous workers, and
    /// returns the new ones.
    pub async fn prepare_cluster(
        &self,
        layout: &Layout,
        options: ClusterOptions,
        pool: impl AsyncFnOnce(Option<PoolSpec>) -> Result<Option<PoolSpec>>,
    ) -> Result<Record> {
        let dir = layout.dir();
        let is_new_copy = options.from.is_some() && !dir.exists();
        fs::create_dir_all(dir).map_err(Error::file("create directory", dir))?;
        let _lock = lock(layout)?;
        let prepared = self.prepare_locked(layout, options, pool).await;
        if layout.record().exists() {
            let _ = fs::remove_file(layout.restoring());
        } else if is_new_copy {
            // The user may want to move the source back to this path.
            let _ = fs::remove_dir_all(dir);
        }
        prepared
    }

    async fn prepare_locked(
        &self,
        layout: &Layout,
        options: ClusterOptions,
        pool: impl AsyncFnOnce(Option<PoolSpec>) -> Result<Option<PoolSpec>>,
    ) -> Result<Record> {
        let existing = Record::find(layout)?;
        if let Some(existing) = &existing {
            check_existing(layout, existing, &options)?;
            if options.is_default_dir {
                note_other_folder(existing, self.notes);
            }
        } else if options.from.is_none() {
            from::check_not_restoring(layout)?;
        }
        let overrides = options.overrides();
        let (source, plan) = options.from.unzip();
        let at = plan.as_ref().and_then(|plan| plan.at);
        let old_data = source.map(|path| OldData::open(&path, at, self.notes));
        let old_data = old_data.transpose()?;
        let (nodes, base_port) = (options.nodes, options.base_port);
        let mut record = match (&existing, &old_data) {
            (Some(existing), _) => existing.clone(),
            (None, Some(old_data)) => old_data.record(layout, nodes, base_port),
            (None, None) => {
                // The other nodes of a cluster on several machines join it.
                let default = if options.address.is_some() { 1 } else { NODES };
                Record::new(nodes.unwrap_or(default), base_port.unwrap_or(BASE_PORT))
            }
        };
        if let Some(address) = &options.address {
            record.address = Some(address.clone());
            let path = layout.node_key();
            if !path.exists() {
                NodeKeys::create(&path).map_err(Error::failed)?;
            }
            record.node_key = Some(path);
        }
        let is_known =
            existing.is_some() || old_data.as_ref().is_some_and(OldData::is_local_cluster);
        if !is_known || !options.pool_settings.is_empty() {
            record.pool = pool(record.pool).await?;
        }
        if options.heartbeat_interval_ms.is_some() {
            record.raft.heartbeat_interval_ms = options.heartbeat_interval_ms;
        }
        let hint = match existing {
            Some(_) => "stop the program that uses this port",
            None => {
                "choose different ports with --base-port, or stop the program that uses this port; a cluster also uses the ports 100 and 200 above its base port, and 300 above it unless SNAKEPIT_LISTEN__WEB is set"
            }
        };
        let mut nodes = record.nodes.iter();
        nodes
            .try_for_each(check_ports)
            .map_err(|error| error.hint(hint))?;
        if let Some((old_data, plan)) = old_data.zip(plan) {
            let restore = old_data.restore((layout, &record), plan, &overrides, self.notes);
            restore.await?;
            record.save(layout)?;
        } else if existing.as_ref() != Some(&record) {
            // Manual changes to the settings files are kept, unless the options change.
            if let Some(existing) = &existing {
                for copy in settings::keep_changed(layout, existing)? {
                    tell!(
                        self.notes,
                        "warning: the new options overwrote a settings file that you had edited; your version was saved as {}",
                        copy.display()
                    );
                }
            }
            settings::write(layout, &record)?;
            record.save(layout)?;
        }
        Ok(record)
    }

    /// Start all nodes and wait until they are ready. If only some are, return the error of one that is not. If `stop` ends
    /// before, they are killed. With `detach`, slow nodes continue to start after the time limit.
    pub async fn start_cluster(
        &self,
        layout: &Layout,
        record: &Record,
        client: &Client,
        detach: bool,
        stop: impl Future<Output = ()>,
    ) -> Result<Option<Error>> {
        let (count, dir) = (record.nodes.len() as u64, layout.dir().display());
        let count = counted(count, "node");
        tell!(self.notes, "starting {count} in {dir}");
        let mut nodes = Vec::new();
        let started = tokio::select! {
            started = self.start(layout, record, client, &mut nodes, detach) => started,
            () = stop => Err(failed!("stopped before the cluster was ready")),
        };
        started.inspect_err(|_| nodes.iter_mut().for_each(Started::kill))
    }

    /// After an error, the caller kills `nodes`.
    async fn start(
        &self,
        layout: &Layout,
        record: &Record,
        client: &Client,
        nodes: &mut Vec<Started>,
        detach: bool,
    ) -> Result<Option<Error>> {
        for node in &record.nodes {
            nodes.push(spawn::start(layout, node, self.notes)?);
        }
        if !record.begun {
            self.begin(client, layout, record, nodes).await?;
        }
        loop {
            let unready = spawn::wait_for_start(nodes, self.wait).await;
            // The others may only be waiting for a node that has refused to start.
            let ended = unready.iter().find(|node| node.has_ended());
            let Some(first) = ended.or(unready.first()) else {
                return Ok(None);
            };
            let mut error = first.error(layout, self.wait, self.notes);
            if unready.len() < nodes.len() {
                error.message += "; the other nodes are ready";
                return Ok(Some(error));
            }
            if unready.iter().any(Unready::has_ended) {
                return Err(error);
            }
            if detach {
                // The nodes continue to start.
                nodes.clear();
                return Err(error);
            }
            tell!(self.notes, "{error}");
        }
    }

    /// Create the cluster as soon as all new nodes answer, or let them join the restored one. Return an error if one of them
    /// ends.
    async fn begin(
        &self,
        client: &Client,
        layout: &Layout,
        record: &Record,
        nodes: &mut [Started],
    ) -> Result {
        let client = client.clone().with_timeout(self.wait);
        let begun = async {
            match record.restored {
                true => from::join(&client, record, self.wait, self.notes).await,
                false => Ok(client.initialize_cluster().await.map(drop)?),
            }
        };
        tokio::select! {
            begun = begun => begun?,
            error = spawn::first_failure(layout, nodes, self.notes) => return Err(error),
        };
        Record::change(layout, |record| record.begun = true)
    }
}

/// Say so if the user's only cluster was created in another folder, because it may belong to another project.
fn note_other_folder(record: &Record, notes: Notes) {
    let is_other = record.folder != std::env::current_dir().ok();
    if let Some(folder) = record.folder.as_ref().filter(|_| is_other) {
        tell!(
            notes,
            "this cluster was created for {}, and holds that project's sessions and pools\nhint: to run a separate cluster here, stop this one and use --dir or SNAKEPIT_CLUSTER_DIR",
            folder.display()
        );
    }
}

/// Check that an existing cluster is down, and has the given number of nodes and base port.
fn check_existing(layout: &Layout, record: &Record, options: &ClusterOptions) -> Result {
    let (dir, count, port) = (layout.dir().display(), record.nodes.len(), record.base_port);
    let command = |verb: &str| match options.is_default_dir {
        true => format!("`snakepit cluster {verb}`"),
        false => format!("`snakepit cluster {verb} --dir {dir}`"),
    };
    let (up, down) = (command("up"), command("down"));
    let running = record.nodes.iter().find(|node| node.running().is_some());
    if record.restored && !record.begun && (running.is_some() || options.from.is_some()) {
        return Err(failed!(
            "the restore into {dir} is complete, but its nodes have not all joined"
        )
        .hint(format!("run {down}, and then {up}")));
    }
    if let Some((source, _)) = &options.from {
        let source = source.display();
        let origin = match record.restored {
            true => "was restored earlier",
            false => "is not the result of a restore",
        };
        return Err(failed!("there is already a cluster in {dir}, which {origin}").hint(format!(
            "to use it, run {up}; to replace it, run {down}, and move its directory away. Then pass the moved directory to --from if you need its latest writes, which {source} may lack"
        )));
    }
    if let Some(node) = running {
        let (id, status) = (node.id, command("status"));
        return Err(
            failed!("the cluster in {dir} is already running: node {id} is up")
                .hint(format!("check it with {status}, or stop it with {down}")),
        );
    }
    if record.nodes.is_empty() {
        return Err(
            failed!("the nodes in {dir} were removed from their cluster").hint(
                "rejoin it with `snakepit cluster join`, or choose a new directory with --dir",
            ),
        );
    }
    if options
        .nodes
        .is_some_and(|nodes| usize::from(nodes) != count)
    {
        return Err(failed!("the cluster in {dir} has {count} nodes")
            .hint("remove --nodes, or start a new cluster with a different --dir"));
    }
    if options.base_port.is_some_and(|base_port| base_port != port) {
        return Err(failed!("the cluster in {dir} has base port {port}")
            .hint("remove --base-port, or start a new cluster with a different --dir"));
    }
    Ok(())
}
