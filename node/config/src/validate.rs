//! Validates each setting's range and the constraints between settings, and reports all problems at once.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use snakepit_pool::labels::label_problems;
use snakepit_storage::identity::CLUSTER_ID_BYTES_MAX;
use tracing_subscriber::EnvFilter;

use crate::{LimitSettings, RaftSettings, Settings, origins};

/// Maximum length of `telemetry.service_name`, in bytes.
const SERVICE_NAME_BYTES_MAX: usize = 255;
/// The length of a node key in Base64, including its trailing `=`.
const NODE_KEY_CHARS: usize = 44;

impl Settings {
    /// Returns all validation problems. Each names the setting, the limit and a fix.
    pub fn validate(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (section, range_problems) in [
            ("node", self.node.range_problems()),
            ("raft", self.raft.range_problems()),
            ("audit", self.audit.range_problems()),
            ("archive", self.archive.range_problems()),
            ("limits", self.limits.range_problems()),
            ("session", self.session.range_problems()),
            ("jobs", self.jobs.range_problems()),
            ("telemetry", self.telemetry.range_problems()),
        ] {
            let with_section = |problem| format!("{section}.{problem}");
            problems.extend(range_problems.into_iter().map(with_section));
        }
        self.validate_node(&mut problems);
        self.validate_members(&mut problems);
        self.validate_addresses(&mut problems);
        self.validate_certificate(&mut problems);
        self.validate_raft(&mut problems);
        self.validate_limits(&mut problems);
        self.validate_pools(&mut problems);
        self.validate_telemetry(&mut problems);
        self.validate_archive(&mut problems);
        problems
    }

    /// The messages never quote the URL, because it may contain a secret.
    fn validate_archive(&self, problems: &mut Vec<String>) {
        let (url, path) = (&self.archive.url, Path::new(&self.archive.url));
        if snakepit_bucket::is_url(path) {
            let error = snakepit_bucket::check_url(url).err();
            problems.extend(error.map(|error| format!("archive.url is invalid: {error}")));
        } else if !url.is_empty() && !path.is_absolute() {
            problems.push(
                "archive.url is invalid, it must be an s3:// URL or an absolute path; hint: for other providers, write \
                 s3://BUCKET/PREFIX?endpoint=https://HOST"
                    .into(),
            );
        } else if url.is_empty() && self.archive.local_bytes_max > 0 {
            problems.push(
                "archive.local_bytes_max needs archive.url; hint: set that too, and keep it if the node has dropped events"
                    .into(),
            );
        }
    }

    fn validate_node(&self, problems: &mut Vec<String>) {
        let cluster_id = &self.node.cluster_id;
        if !(1..=CLUSTER_ID_BYTES_MAX).contains(&cluster_id.len()) {
            problems.push(format!(
                "node.cluster_id is {cluster_id:?}, it must be 1 to {CLUSTER_ID_BYTES_MAX} bytes long; \
                 hint: use the same name on all nodes of the cluster, and a different one for each cluster"
            ));
        }
        if self.node.data_dir.as_os_str().is_empty() {
            problems.push(
                "node.data_dir is \"\", it must be a directory; \
                 hint: set it in [node], or with --data-dir; it is created if it is missing"
                    .into(),
            );
        }
        let key = self.node.key.to_string_lossy();
        if key.len() == NODE_KEY_CHARS && key.ends_with('=') {
            // Catch this here, because the "file not found" error would print the key.
            problems.push(
                "node.key is a key, it must be the path of a file; hint: write the key into a file that only the node \
                 can read"
                    .into(),
            );
        }
        if !self.node.vote && self.node.join.trim().is_empty() {
            problems.push(
                "node.vote is false, but it applies only with node.join; hint: set node.join, or remove node.vote and \
                 use `snakepit cluster add --no-vote`"
                    .into(),
            );
        }
        if let Err(error) = self.node.join_endpoints() {
            problems.push(format!(
                "node.join is {:?}, it must be a comma-separated list of addresses: {}",
                self.node.join,
                error.message()
            ));
        }
        problems.extend(label_problems("node.labels", &self.node.labels));
    }

    fn validate_addresses(&self, problems: &mut Vec<String>) {
        let (node, listen, advertise) = (&self.node, &self.listen, &self.advertise);
        let has_key = !node.key.as_os_str().is_empty();
        let mut listeners = BTreeMap::<SocketAddr, &str>::new();
        if !listen.web.is_empty() && listen.web().is_none() {
            problems.push(format!(
                "listen.web is {:?}, it must be IP:port or empty; hint: write an address like 127.0.0.1:7301",
                listen.web
            ));
        }
        for origin in origins(&listen.web_origins).filter_map(Result::err) {
            problems.push(format!(
                "listen.web_origins has {origin:?}, it must have origins without paths or patterns; hint: write them like https://app.example.com"
            ));
        }
        let web = listen.web().map(|web| ("web", web, &advertise.web));
        let always = [
            ("client", listen.client, &advertise.client),
            ("peer", listen.peer, &advertise.peer),
            ("http", listen.http, &advertise.http),
        ];
        for (name, address, advertised) in always.into_iter().chain(web) {
            let is_loopback = address.ip().to_canonical().is_loopback();
            if !is_loopback && !has_key && !node.insecure {
                problems.push(format!(
                    "listen.{name} is \"{address}\", it must be a loopback address while node.insecure is false and \
                     node.key is empty; hint: set node.key to encrypt connections (`snakepit cluster keygen` creates a \
                     key), or, on a private network, allow unauthenticated access with --insecure or node.insecure = \
                     true"
                ));
            }
            if !is_loopback
                && self.verifies_local_user()
                && (!has_key || node.insecure)
                && name != "http"
            {
                problems.push(format!(
                    "listen.{name} is \"{address}\", it must be a loopback address while node.same_user_only is true, \
                     unless there is a node.key and node.insecure is false; hint: the kernel can identify only local \
                     users: listen on 127.0.0.1, set node.key, or set node.same_user_only = false"
                ));
            }
            if address.port() != 0
                && let Some(other) = listeners.insert(address, name)
            {
                problems.push(format!(
                    "listen.{name} is \"{address}\", it must be different from listen.{other}; \
                     hint: give each listener its own port, or port 0"
                ));
            }
            let limit = if !advertised.is_empty() && !is_address(advertised) {
                "host:port with a port from 1 to 65535".to_owned()
            } else if advertised.is_empty() && address.ip().is_unspecified() && name != "web" {
                format!("an address of this machine while listen.{name} is {address}")
            } else {
                continue;
            };
            problems.push(format!(
                "advertise.{name} is {advertised:?}, it must be {limit}; hint: write the address at which others \
                 reach the node, like 10.0.0.1:7001 or node1:7001"
            ));
        }
    }

    fn validate_certificate(&self, problems: &mut Vec<String>) {
        let listen = &self.listen;
        let [certificate, key] =
            [&listen.certificate, &listen.certificate_key].map(|path| !path.as_os_str().is_empty());
        if certificate != key {
            let (set, missing) = match certificate {
                true => ("certificate", "certificate_key"),
                false => ("certificate_key", "certificate"),
            };
            problems.push(format!(
                "listen.{missing} is \"\", it must be a file while listen.{set} is set; hint: set both or neither"
            ));
        }
    }

    fn validate_raft(&self, problems: &mut Vec<String>) {
        let RaftSettings {
            heartbeat_interval_ms,
            election_timeout_min_ms,
            election_timeout_max_ms,
            propose_queue_max,
            proposal_commands_max,
            propose_queue_bytes_max,
            proposal_bytes_max,
            ..
        } = self.raft;
        let message_bytes_max = self.limits.message_bytes_max;
        if election_timeout_min_ms <= heartbeat_interval_ms.saturating_mul(2) {
            problems.push(format!(
                "raft.election_timeout_min_ms is {election_timeout_min_ms}, it must be above 2 × \
                 raft.heartbeat_interval_ms ({heartbeat_interval_ms}); hint: one late heartbeat should not \
                 trigger an election: raise it to 4 heartbeats"
            ));
        }
        if election_timeout_max_ms <= election_timeout_min_ms {
            problems.push(format!(
                "raft.election_timeout_max_ms is {election_timeout_max_ms}, it must be above \
                 raft.election_timeout_min_ms ({election_timeout_min_ms}); hint: each node chooses a random timeout \
                 between the two, to avoid simultaneous elections: set it to twice the minimum"
            ));
        }
        if propose_queue_max < proposal_commands_max {
            problems.push(format!(
                "raft.propose_queue_max is {propose_queue_max}, it must be at least raft.proposal_commands_max \
                 ({proposal_commands_max}); hint: proposals are filled from the queue: raise it, or lower \
                 raft.proposal_commands_max"
            ));
        }
        if propose_queue_bytes_max < message_bytes_max.max(proposal_bytes_max) {
            problems.push(format!(
                "raft.propose_queue_bytes_max is {propose_queue_bytes_max}, it must be at least \
                 limits.message_bytes_max ({message_bytes_max}) and raft.proposal_bytes_max ({proposal_bytes_max}); \
                 hint: the largest request must fit into the queue: raise it, or lower the others"
            ));
        }
    }

    fn validate_limits(&self, problems: &mut Vec<String>) {
        let LimitSettings {
            value_bytes_max,
            change_bytes_max,
            message_bytes_max,
            ttl_min_ms,
            ttl_max_ms,
            ..
        } = self.limits;
        if message_bytes_max as u64 <= value_bytes_max {
            problems.push(format!(
                "limits.message_bytes_max is {message_bytes_max}, it must be above limits.value_bytes_max \
                 ({value_bytes_max}); hint: a message contains a value and its name: raise it, or lower \
                 limits.value_bytes_max"
            ));
        }
        let change_bytes_min = self.limits.change_bytes_min();
        if change_bytes_max < change_bytes_min {
            problems.push(format!(
                "limits.change_bytes_max is {change_bytes_max}, it must be at least {change_bytes_min}, for a value \
                 with its constraints and metadata; hint: raise it, or lower the other limits"
            ));
        }
        if ttl_max_ms < ttl_min_ms {
            problems.push(format!(
                "limits.ttl_max_ms is {ttl_max_ms}, it must be at least limits.ttl_min_ms ({ttl_min_ms}); \
                 hint: raise it, or lower limits.ttl_min_ms"
            ));
        }
        let ttl_s = self.session.default_ttl_s;
        if ttl_s > 0 && !(ttl_min_ms..=ttl_max_ms).contains(&ttl_s.saturating_mul(1_000)) {
            problems.push(format!(
                "session.default_ttl_s is {ttl_s}, it must be between limits.ttl_min_ms ({ttl_min_ms}) and \
                 limits.ttl_max_ms ({ttl_max_ms}); hint: it is in seconds, the limits are in milliseconds; otherwise, \
                 sessions created without a TTL would be rejected"
            ));
        }
    }

    fn validate_pools(&self, problems: &mut Vec<String>) {
        let mut names = BTreeMap::new();
        for (index, pool) in self.pools.iter().enumerate() {
            if let Some(first) = names.insert(&pool.name, index) {
                problems.push(format!(
                    "pool[{index}].name is {:?}, it must be different from the name of pool[{first}]; hint: give each \
                     pool a unique name; for more workers of the same kind, raise the size of one pool",
                    pool.name
                ));
            }
            if !pool.schedules.is_empty() {
                problems.push(format!(
                    "pool[{index}].schedules is set, but schedules belong to the whole cluster; hint: deploy the pool as \
                     a project, or add it with `snakepit pool add`"
                ));
            }
            if pool.is_fleet() {
                problems.push(format!(
                    "pool[{index}].served_by is set, but a fleet belongs to the whole cluster; hint: add it with \
                     `snakepit pool add`"
                ));
            }
            let with_index = |problem| format!("pool[{index}].{problem}");
            problems.extend(pool.validate().into_iter().map(with_index));
        }
    }

    fn validate_telemetry(&self, problems: &mut Vec<String>) {
        let level = &self.log.level;
        if level.trim().is_empty() || EnvFilter::builder().parse(level).is_err() {
            problems.push(format!(
                "log.level is {level:?}, it must be a log filter; hint: use error, warn, info, debug or trace, \
                 optionally per module: info,snakepit_raft=debug"
            ));
        }
        let endpoint = &self.telemetry.otlp_endpoint;
        if !endpoint.is_empty() && !is_plain_http(endpoint) {
            problems.push(format!(
                "telemetry.otlp_endpoint is {endpoint:?}, it must be http://host:port, or empty; hint: spans are sent \
                 over gRPC without TLS, usually to port 4317 of a collector: write http://127.0.0.1:4317"
            ));
        }
        let name = &self.telemetry.service_name;
        if !(1..=SERVICE_NAME_BYTES_MAX).contains(&name.len()) {
            problems.push(format!(
                "telemetry.service_name is {name:?}, it must be 1 to {SERVICE_NAME_BYTES_MAX} bytes long; hint: write \
                 the service name that the collector shows for the node's spans"
            ));
        }
    }
}

/// Whether `text` has the form `http://host:port`, without a path.
fn is_plain_http(text: &str) -> bool {
    text.strip_prefix("http://")
        .map(|rest| rest.strip_suffix('/').unwrap_or(rest))
        .is_some_and(is_address)
}

/// Whether `text` has the form `host:port`, where the host is a name or an IP address (IPv6 in brackets) and the port
/// is nonzero.
pub fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    let ipv6 = host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    let is_valid_host = match ipv6 {
        Some(ipv6) => ipv6.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(is_name_byte),
    };
    is_valid_host && port.parse::<u16>().is_ok_and(|port| port > 0)
}
