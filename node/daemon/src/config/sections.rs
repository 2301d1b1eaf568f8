//! All settings with their descriptions, defaults and ranges. Names end in their unit.
//!
//! The tables in `docs/reference/settings.md` are made from these lines; `reference_tests.rs` says how.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use snakepit_machine::VERSIONS;
use snakepit_pool::settings_struct;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const MINUTE_MS: u64 = 60_000;
const YEAR_MS: u64 = 366 * 24 * 60 * MINUTE_MS;

const fn local(port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

settings_struct! {
    /// Identity of the node, and access to it.
    NodeSettings {
        /// The id that an empty node asks for; 0 for any. The cluster gives it another one if this id is or was in use.
        id: u64 = 0, 0..=i64::MAX as u64;
        /// Client addresses of nodes whose cluster an empty node joins by itself. Range: addresses, separated by commas.
        join: String = String::new();
        /// Name of the cluster, the same on all nodes. The node refuses data directories and nodes of other clusters.
        /// Default: required. Range: 1 to 128 bytes.
        cluster_id: String = String::new();
        /// Directory for the log, the state and the snapshots. It is created if it is missing. Default: required.
        data_dir: PathBuf = PathBuf::new();
        /// File with the node key, the same on all nodes. It encrypts and authenticates all connections between machines;
        /// empty for plain text. See docs/operations/security.md#on-several-machines.
        key: PathBuf = PathBuf::new();
        /// Serve everybody who can connect, also in plain text from other machines. Only for private networks.
        insecure: bool = false;
        /// Serve only clients and nodes that run as the same user as this node. `snakepit cluster up` sets it.
        same_user_only: bool = false;
        /// Add labels for the processor, the memory and the accelerators of the machine. See docs/operations/pools.md#labels.
        detect_hardware: bool = true;
        /// Labels, by which pools select nodes. They override detected ones. Range: 64 strings.
        labels: BTreeMap<String, String> = BTreeMap::new();
    }
}

settings_struct! {
    /// Addresses that the node binds. With port 0, the system selects a free port.
    ListenSettings {
        /// Address for clients (gRPC).
        client: SocketAddr = local(7001);
        /// Address for other nodes (gRPC).
        peer: SocketAddr = local(7101);
        /// Address for health checks and metrics (HTTP).
        http: SocketAddr = local(7201);
        /// Address for the HTTP API, MCP clients and the console; empty for none. Range: IP:port.
        web: String = String::new();
        /// Origins whose web pages may use the HTTP API. See docs/guides/http.md#web-pages. Range: origins, separated by commas.
        web_origins: String = String::new();
        /// File with a certificate of your own, for clients that do not know the node key. See
        /// docs/operations/remote.md#your-own-certificate.
        certificate: PathBuf = PathBuf::new();
        /// File with the private key of this certificate.
        certificate_key: PathBuf = PathBuf::new();
        /// Send small responses that are ready at the same time with one system call.
        batch_responses: bool = true;
    }
}

settings_struct! {
    /// Addresses at which others reach the node, as host:port. If one is empty, the bound address is used.
    AdvertiseSettings {
        /// Address for clients. Range: host:port.
        client: String = String::new();
        /// Address for other nodes. Range: host:port.
        peer: String = String::new();
        /// Address for HTTP. Range: host:port.
        http: String = String::new();
        /// Address for the HTTP API, MCP clients and browsers. Range: host:port.
        web: String = String::new();
    }
}

impl ListenSettings {
    /// The address for MCP clients and browsers, if there is a valid one.
    pub fn web(&self) -> Option<SocketAddr> {
        self.web.parse().ok()
    }
}

settings_struct! {
    /// Timeouts, log and queues of Raft.
    RaftSettings {
        /// Time between heartbeats of the leader. Also the time limit of one RPC.
        heartbeat_interval_ms: u64 = 100, 10..=MINUTE_MS;
        /// Minimum time between the end of a leader's lease and an election; more than two heartbeat intervals.
        election_timeout_min_ms: u64 = 300, 20..=10 * MINUTE_MS;
        /// Maximum time between the end of a leader's lease and an election, and length of the lease; above the minimum.
        election_timeout_max_ms: u64 = 600, 20..=10 * MINUTE_MS;
        /// Applied entries after which the next snapshot is made. A lower value shortens restarts, but writes more to disk.
        snapshot_entries: u64 = 100_000, 100..=1_000_000_000;
        /// Entries that stay in the log after a snapshot, so that a follower that is slightly behind needs no snapshot.
        log_entries_kept: u64 = 10_000, 0..=1_000_000_000;
        /// Approximate maximum size of the log. A snapshot is made after half of it.
        log_bytes_max: u64 = 4 * GIB, 64 * MIB..=1 << 50;
        /// Maximum number of commands in one proposal.
        proposal_commands_max: usize = 512, 1..=65_536;
        /// Maximum size of one proposal. A larger command is proposed alone.
        proposal_bytes_max: usize = 256 << 10, KIB..=64 * MIB;
        /// Maximum number of proposals that wait for their commit at the same time.
        proposals_in_flight_max: usize = 2, 1..=64;
        /// Maximum number of commands that wait to be proposed; at least `raft.proposal_commands_max`.
        propose_queue_max: usize = 16_384, 1..=1_000_000;
        /// Maximum total size of commands that wait to be proposed; at least `limits.message_bytes_max`.
        propose_queue_bytes_max: usize = 64 << 20, MIB..=4 * GIB;
        /// Maximum size of the entries in one message to a follower. A larger entry is sent alone.
        append_bytes_max: usize = 1 << 20, KIB..=64 * MIB;
        /// Maximum delay between the commit of an entry and its application, if nothing waits for it; 0 for none.
        apply_lag_max_ms: u64 = 100, 0..=1_000;
        /// When a follower reads, its own vote confirms that the leader still leads, so the leader need not ask others.
        reads_with_votes: bool = true;
        /// Log entry to apply as if it were empty; 0 for none. Only for an entry that no node can apply. See
        /// docs/operations/cluster.md#an-entry-that-cannot-be-applied.
        skip_entry: u64 = 0, 0..=i64::MAX as u64;
        /// Highest version of the state machine that the node supports. See docs/operations/upgrade.md.
        machine_version_max: u64 = *VERSIONS.end() as u64, *VERSIONS.start() as u64..=*VERSIONS.end() as u64;
    }
}

settings_struct! {
    /// Protection of the event log against changes.
    AuditSettings {
        /// File with the Ed25519 key that signs checkpoints, the same on all nodes; empty for unsigned checkpoints. See
        /// docs/operations/evidence.md#signing-keys.
        signing_key: PathBuf = PathBuf::new();
        /// Time between two comparisons of the log with the logs of the other nodes. Each comparison also reads some stored
        /// events again. See docs/operations/cluster.md#how-nodes-check-their-own-logs.
        compare_interval_ms: u64 = 5_000, 50..=60 * MINUTE_MS;
        /// Directory of archived events; empty for `archive` in the data directory.
        archive_dir: PathBuf = PathBuf::new();
    }
}

settings_struct! {
    /// Limits of the state and of requests. For limits of the state, the settings of the leader apply.
    LimitSettings {
        /// Maximum number of sessions in the cluster.
        sessions_max: u64 = 100_000, 1..=1_000_000_000;
        /// Maximum number of variables in one session.
        variables_per_session_max: u64 = 6_000, 1..=10_000_000;
        /// Maximum size of one value.
        value_bytes_max: u64 = 4 * MIB, KIB..=32 * MIB;
        /// Maximum number of variables in one batch of writes or reads.
        batch_variables_max: u64 = 10_000, 1..=1_000_000;
        /// Maximum size of all changes of one request: values, metadata and constraints, plus 1 KiB for each
        /// variable, program and dependency.
        change_bytes_max: u64 = 6 * MIB, MIB..=GIB;
        /// Maximum size of the metadata of one session or variable, keys and values together.
        metadata_bytes_max: u64 = 64 * KIB, 0..=16 * MIB;
        /// Maximum size of the constraints document of one variable.
        constraints_bytes_max: u64 = 64 * KIB, 0..=16 * MIB;
        /// Shortest time to live (TTL) of a session.
        ttl_min_ms: u64 = 1_000, 1..=YEAR_MS;
        /// Longest TTL of a session; at least `limits.ttl_min_ms`.
        ttl_max_ms: u64 = 100 * YEAR_MS, 1_000..=100 * YEAR_MS;
        /// Maximum number of variables that one variable may depend on, and that may depend on it.
        dependencies_per_variable_max: u64 = 256, 0..=100_000;
        /// Maximum number of programs in one session.
        programs_per_session_max: u64 = 1_000, 0..=1_000_000;
        /// Maximum number of programs that belong to the cluster instead of a session.
        global_programs_max: u64 = 1_000_000, 0..=10_000_000;
        /// Maximum number of tools registered in one session.
        tools_per_session_max: u64 = 1_000, 0..=100_000;
        /// Maximum number of pools that are defined for the whole cluster.
        pools_max: u64 = 256, 0..=10_000;
        /// Maximum size of one pool's definition.
        pool_bytes_max: u64 = 64 * KIB, KIB..=MIB;
        /// Maximum number of subjects, including erased ones. See docs/operations/sealed.md.
        subjects_max: u64 = 1_000_000, 1..=1_000_000_000;
        /// Maximum number of items in a list whose end is changed.
        list_items_max: u64 = 1_000_000, 1..=1_000_000_000;
        /// Maximum number of open jobs in one session.
        jobs_per_session_max: u64 = 1_000_000, 0..=1_000_000_000;
        /// Maximum number of watches that the node serves at the same time. A request that waits for a job counts as one.
        watches_max: usize = 10_000, 0..=1_000_000;
        /// Maximum number of updates that wait for one watcher. With more, the watch ends, and its error says where to
        /// resume.
        watch_updates_max: usize = 1_024, 16..=65_536;
        /// Maximum size of one gRPC message; above `limits.value_bytes_max`. Larger ones are refused with OUT_OF_RANGE.
        message_bytes_max: usize = 64 << 20, 64 * KIB..=64 * MIB;
        /// Deadline of a request that has none.
        request_timeout_ms: u64 = 30_000, 100..=60 * MINUTE_MS;
        /// Maximum number of requests that the node serves at the same time.
        concurrent_requests_max: usize = 4_096, 1..=1_000_000;
        /// Maximum number of connections of clients, and separately of other nodes.
        connections_max: usize = 4_096, 16..=1_000_000;
        /// Maximum total size of incompletely received requests of clients, and separately of the tools on this node.
        received_bytes_max: usize = 1 << 30, 64 << 20..=64 << 30;
        /// Maximum number of connections to the HTTP listener. A further connection closes the oldest one.
        http_connections_max: usize = 256, 1..=65_536;
        /// Maximum number of connections to `listen.web`. Each running call or stream needs one.
        web_connections_max: usize = 1_024, 16..=1_000_000;
        /// Free space on the disk of `node.data_dir` below which the node counts as full; 0 for no check.
        disk_reserve_bytes: u64 = GIB, 0..=1 << 50;
    }
}

impl LimitSettings {
    /// The smallest valid `change_bytes_max`: a value with its constraints and metadata must fit.
    pub(super) fn change_bytes_min(&self) -> u64 {
        // Values are not validated yet.
        self.value_bytes_max
            .saturating_add(self.constraints_bytes_max)
            .saturating_add(self.metadata_bytes_max.saturating_mul(2))
            .saturating_add(MIB)
    }

    /// The limits of the state. The leader adds them to its proposals.
    pub fn machine_limits(&self) -> snakepit_machine::Limits {
        snakepit_machine::Limits {
            sessions_max: self.sessions_max,
            variables_per_session_max: self.variables_per_session_max,
            value_bytes_max: self.value_bytes_max,
            batch_variables_max: self.batch_variables_max,
            change_bytes_max: self.change_bytes_max,
            metadata_bytes_max: self.metadata_bytes_max,
            constraints_bytes_max: self.constraints_bytes_max,
            ttl_min_ms: self.ttl_min_ms,
            ttl_max_ms: self.ttl_max_ms,
            dependencies_per_variable_max: self.dependencies_per_variable_max,
            programs_per_session_max: self.programs_per_session_max,
            global_programs_max: self.global_programs_max,
            tools_per_session_max: self.tools_per_session_max,
            pools_max: self.pools_max,
            pool_bytes_max: self.pool_bytes_max,
            subjects_max: self.subjects_max,
            list_items_max: self.list_items_max,
            jobs_per_session_max: self.jobs_per_session_max,
        }
    }
}

settings_struct! {
    /// Defaults for new sessions, and the warning before `limits.sessions_max`.
    SessionSettings {
        /// TTL of a session that is created without one; within the limits of TTLs. Python clients ask for 30 days.
        default_ttl_s: u64 = 3_600, 1..=100 * YEAR_MS / 1_000;
        /// Number of sessions, in percent of `limits.sessions_max`, from which the node logs a warning.
        warn_percent: u64 = 80, 1..=100;
    }
}

settings_struct! {
    /// Jobs that run on this node.
    JobSettings {
        /// Time without a message of this node after which the leader gives up its running jobs. After four fifths of it,
        /// the node itself stops those that can start again elsewhere. See docs/guides/jobs.md.
        node_timeout_ms: u64 = 10_000, 1_000..=24 * 60 * MINUTE_MS;
    }
}

settings_struct! {
    /// Log records on standard error.
    LogSettings {
        /// `error`, `warn`, `info`, `debug` or `trace`, also for single modules: `info,snakepit_raft=debug`. Range: a
        /// filter.
        level: String = "info,openraft=error".to_owned();
        /// Format of log records.
        format: LogFormat = LogFormat::Text;
    }
}

/// Format of log records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// One line of text for each record.
    Text,
    /// One JSON object for each record.
    Json,
}

settings_struct! {
    /// Spans of requests, sent to a collector.
    TelemetrySettings {
        /// Collector for spans (OTLP over gRPC, without TLS); empty for no spans. Range: `http://host:port`.
        otlp_endpoint: String = String::new();
        /// `service.name` of the spans. Range: 1 to 255 bytes.
        service_name: String = "snakepit".to_owned();
        /// Percentage of the traces that begin at this node and are sent. If a caller sends a `traceparent`, its
        /// sampling decision applies.
        sample_percent: u64 = 100, 0..=100;
        /// Time limit of one export, also of the last one when the node stops.
        otlp_timeout_ms: u64 = 5_000, 10..=MINUTE_MS;
        /// Maximum number of spans that wait to be sent. Further spans are dropped.
        otlp_queue_max: usize = 2_048, 1..=1_000_000;
    }
}
