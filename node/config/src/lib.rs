//! Loads and validates a node's settings. There are four sources, each overriding the ones before it: defaults, the
//! TOML file, `SNAKEPIT_<SECTION>__<KEY>` environment variables, and flags. `docs/reference/settings.md` lists all
//! settings.
//!
//! To add a setting, add a line to `sections.rs`, and run the test `references::settings` with `SNAKEPIT_RECORD=1`.

mod client;
mod dependent;
mod members;
mod origins;
mod paths;
mod pool_changes;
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
pub use pool_changes::{check_cancel_yield, prepare_definition};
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
    /// The node's identity and access control.
    pub node: NodeSettings,
    /// Addresses that the node binds.
    pub listen: ListenSettings,
    /// Addresses at which others reach the node.
    pub advertise: AdvertiseSettings,
    /// Raft's timeouts, log and queues.
    pub raft: RaftSettings,
    /// Tamper evidence for the event log.
    pub audit: AuditSettings,
    /// Continuous backup of the event log.
    pub archive: ArchiveSettings,
    /// Limits on stored state and requests.
    pub limits: LimitSettings,
    /// Defaults for new sessions.
    pub session: SessionSettings,
    /// Jobs that run on this node.
    pub jobs: JobSettings,
    /// Logging to standard error.
    pub log: LogSettings,
    /// Request tracing.
    pub telemetry: TelemetrySettings,
    /// The nodes of a new cluster: `[[member]]`. Empty if `snakepit cluster init` creates the cluster, or if the node
    /// joins an existing one.
    #[serde(rename = "member")]
    pub members: Vec<Member>,
    /// Worker pools on this node: `[[pool]]`.
    #[serde(rename = "pool")]
    pub pools: Vec<PoolSettings>,
    /// The file, environment variables and flags from which the settings were loaded.
    #[serde(skip)]
    sources: Figment,
    /// Warnings for the operator, for example about environment variables that look like misspelled settings.
    #[serde(skip)]
    pub warnings: Vec<String>,
    /// Whether the node's id is a placeholder, because neither the settings nor a cluster assigned one.
    #[serde(skip)]
    pub has_no_id: bool,
    /// Whether `node.same_user_only` is on only because the node has neither a key nor `insecure`.
    #[serde(skip)]
    is_same_user_implied: bool,
}

/// The settings couldn't be loaded, so the node hasn't started or written anything. Each problem names the setting, its
/// source, and how to fix it.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct ConfigError(Vec<String>);

impl Settings {
    /// Loads the settings from all sources, and validates them.
    ///
    /// # Errors
    ///
    /// Returns the first setting that can't be parsed or, if all parse, every validation problem.
    pub fn load(
        flags: &Flags,
        env: impl Iterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let env: Vec<_> = env.collect();
        let warnings = env.iter().filter_map(|(name, _)| sources::warning(name));
        let warnings = warnings.collect();
        let sources = sources::merge(flags, env.into_iter())?;
        let is_same_user_set = sources.find_metadata(dependent::SAME_USER_ONLY).is_some();
        let sources = dependent::add_defaults(sources)?;
        let mut settings = Self {
            sources: sources.clone(),
            warnings,
            ..sources.extract()?
        };
        settings.is_same_user_implied = settings.node.same_user_only && !is_same_user_set;
        let given: Vec<Dict> = sources.extract_inner("pool").unwrap_or_default();
        for (pool, given) in settings.pools.iter_mut().zip(given) {
            if !given.contains_key("concurrency") {
                pool.infer_concurrency();
            }
        }
        settings.expand_home();
        let cluster_id = &settings.node.cluster_id;
        // Only warn: a cluster can't change its id, so existing nodes must still start.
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

    /// Whether the node's Unix user is the verified principal of local requests. Only an explicit `node.same_user_only`
    /// turns this on, because access rules and the audit trail depend on principals.
    pub fn verifies_local_user(&self) -> bool {
        self.node.same_user_only && !self.is_same_user_implied
    }

    /// Returns this node's advertised addresses. `incarnation` is the id of its data directory.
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

    /// Returns the advertised address for MCP clients and browsers. Empty if the web port is disabled.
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

    /// Renders the settings as TOML, with each value's source in a comment. The output includes the pools' environment
    /// variables, which may contain secrets.
    ///
    /// # Errors
    ///
    /// Fails if a number is too large for TOML.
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
                let key = format!("{section}.{name}");
                // In a saved file, this value would be explicit, and so change principals.
                if key == dependent::SAME_USER_ONLY && self.is_same_user_implied {
                    text += "# ";
                }
                let _ = writeln!(text, "{name} = {value} # {}", self.source(&key));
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

    /// Returns where the value of `section.key`, `member` or `pool` came from.
    fn source(&self, key: &str) -> &str {
        let metadata = self.sources.find_metadata(key);
        metadata.map_or("default", |metadata| &metadata.name)
    }
}
