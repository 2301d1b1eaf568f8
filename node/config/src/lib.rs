//! Settings of a node, from four sources. Later sources override earlier ones: defaults, the TOML file, environment
//! variables `SNAKEPIT_<SECTION>__<KEY>`, and flags. `docs/reference/settings.md` lists all settings.
//!
//! To add a setting, add a line to [`sections`], and run the test `references::settings` with `SNAKEPIT_RECORD=1`.

mod client;
mod dependent;
mod members;
mod origins;
mod paths;
mod pools;
mod sections;
mod sources;
mod validate;

#[cfg(test)]
mod doc_tests;
#[cfg(test)]
mod earlier_tests;
#[cfg(test)]
mod load_tests;
#[cfg(test)]
#[path = "reference_tests.rs"]
mod references;
#[cfg(test)]
mod validate_tests;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;

use figment::Figment;
use figment::value::Dict;
use serde::{Deserialize, Serialize};
use snakepit_pool::PoolSettings;
use snakepit_storage::NodeAddress;

pub use members::Member;
pub use origins::origins;
pub use paths::expand_home;
pub use pools::parse_pool;
pub use sections::{
    AdvertiseSettings, ArchiveSettings, AuditSettings, JobSettings, LimitSettings, ListenSettings,
    LogFormat, LogSettings, NodeSettings, RaftSettings, SessionSettings, TelemetrySettings,
};
pub use sources::{Flags, environment};
pub use validate::is_address;

/// All settings of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// Identity of the node, and access to it.
    pub node: NodeSettings,
    /// Addresses that the node binds.
    pub listen: ListenSettings,
    /// Addresses at which others reach the node.
    pub advertise: AdvertiseSettings,
    /// Timeouts, log and queues of Raft.
    pub raft: RaftSettings,
    /// Protection of the event log against changes.
    pub audit: AuditSettings,
    /// Continuous backup of the event log.
    pub archive: ArchiveSettings,
    /// Limits of the state and of requests.
    pub limits: LimitSettings,
    /// Defaults for new sessions.
    pub session: SessionSettings,
    /// Jobs that run on this node.
    pub jobs: JobSettings,
    /// Log records on standard error.
    pub log: LogSettings,
    /// Spans of requests.
    pub telemetry: TelemetrySettings,
    /// The nodes of a new cluster: `[[member]]`. Empty if `snakepit cluster init` creates the cluster, or if the node
    /// joins an existing one.
    #[serde(rename = "member")]
    pub members: Vec<Member>,
    /// Pools of workers on this node: `[[pool]]`.
    #[serde(rename = "pool")]
    pub pools: Vec<PoolSettings>,
    /// The file, environment variables and flags from which the settings were loaded.
    #[serde(skip)]
    sources: Figment,
    /// Environment variables that are probably meant as settings, but are not.
    #[serde(skip)]
    pub warnings: Vec<String>,
    /// Whether neither the settings nor a cluster have given the node the id that it runs with.
    #[serde(skip)]
    pub has_no_id: bool,
}

/// Settings could not be loaded. The node has not started and has not written anything. Each problem names the setting,
/// where it was written, and how to correct it.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct ConfigError(Vec<String>);

impl Settings {
    /// Load the settings from all sources, and validate them.
    ///
    /// # Errors
    ///
    /// The first setting that cannot be understood. If there is none, all values that break a limit.
    pub fn load(
        flags: &Flags,
        env: impl Iterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let env: Vec<_> = env.collect();
        let warnings = env.iter().filter_map(|(name, _)| sources::warning(name));
        let warnings = warnings.collect();
        let sources = dependent::add_defaults(sources::merge(flags, env.into_iter())?)?;
        let mut settings = Self {
            sources: sources.clone(),
            warnings,
            ..sources.extract()?
        };
        let given: Vec<Dict> = sources.extract_inner("pool").unwrap_or_default();
        for (pool, given) in settings.pools.iter_mut().zip(given) {
            if !given.contains_key("concurrency") {
                pool.infer_concurrency();
            }
        }
        settings.expand_home();
        let cluster_id = &settings.node.cluster_id;
        // A cluster cannot change its id, so such a node must still start.
        if cluster_id.contains(char::is_control) {
            settings.warnings.push(format!(
                "node.cluster_id is {cluster_id:?}; hint: give new clusters an id without line breaks and other control characters"
            ));
        }
        let problems = settings.validate();
        if problems.is_empty() {
            Ok(settings)
        } else {
            Err(ConfigError(problems))
        }
    }

    /// The addresses at which others reach this node. `incarnation` is the id of its data directory.
    pub fn address(&self, incarnation: &str) -> NodeAddress {
        let (advertise, listen) = (&self.advertise, &self.listen);
        let address = |advertised: &String, listen: SocketAddr| match advertised.as_str() {
            "" => listen.to_string(),
            _ => advertised.clone(),
        };
        NodeAddress {
            incarnation: incarnation.to_owned(),
            client: address(&advertise.client, listen.client),
            peer: address(&advertise.peer, listen.peer),
            http: address(&advertise.http, listen.http),
        }
    }

    /// The address at which MCP clients and browsers reach this node; empty if there is none.
    pub fn web_address(&self) -> String {
        let Some(web) = self.listen.web() else {
            return String::new();
        };
        if !self.advertise.web.is_empty() {
            return self.advertise.web.clone();
        }
        match self.address("").client.rsplit_once(':') {
            Some((host, _)) if web.ip().is_unspecified() => format!("{host}:{}", web.port()),
            _ => web.to_string(),
        }
    }

    /// The settings as a settings file, with the source of each value in a comment. It includes the environment
    /// variables of pools, which may contain secrets.
    ///
    /// # Errors
    ///
    /// A number is too large for TOML.
    pub fn render(&self) -> Result<String, toml::ser::Error> {
        let mut text = "# settings in effect: value # source\n".to_owned();
        for warning in &self.warnings {
            let _ = writeln!(text, "# warning: {warning}");
        }
        text += &self.render_list("member", &self.members)?;
        text += &self.render_list("pool", &self.pools)?;
        let mut sections = toml::Table::try_from(self)?;
        sections.retain(|_, section| section.is_table());
        for (section, values) in &sections {
            let _ = writeln!(text, "\n[{section}]");
            for (name, value) in values.as_table().into_iter().flatten() {
                let source = self.source(&format!("{section}.{name}"));
                let _ = writeln!(text, "{name} = {value} # {source}");
            }
        }
        Ok(text)
    }

    fn render_list<T: Serialize>(
        &self,
        name: &str,
        items: &[T],
    ) -> Result<String, toml::ser::Error> {
        let tables = match items {
            [] => String::new(),
            _ => toml::to_string(&BTreeMap::from([(name, items)]))?,
        };
        Ok(format!("\n# [[{name}]]: {}\n{tables}", self.source(name)))
    }

    /// The source of the value of `section.key`, `member` or `pool`.
    fn source(&self, key: &str) -> &str {
        let metadata = self.sources.find_metadata(key);
        metadata.map_or("default", |metadata| &metadata.name)
    }
}
