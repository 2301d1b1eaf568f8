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
        /// Node id to request when an empty node joins; 0 for any. If the id is or was in use, the cluster assigns another
        /// one.
        id: u64 = 0, 0..=i64::MAX as u64;
        /// Client addresses of existing nodes. An empty node joins their cluster automatically. Range: addresses, separated
        /// by commas.
        join: String = String::new();
        /// Whether a node that joins through `node.join` becomes a voter. Set it to false for nodes that an autoscaler may stop,
        /// because the cluster can't write without a majority of its voters.
        vote: bool = true;
        /// Cluster name; must be the same on all nodes. The node rejects data directories and peers of other clusters.
        /// Default: required. Range: 1 to 128 bytes.
        cluster_id: String = String::new();
        /// Directory for the log, state and snapshots. Created if it does not exist. Default: required.
        data_dir: PathBuf = PathBuf::new();
        /// File with the node key, a secret that all nodes share. It enables TLS and authentication on all connections
        /// between machines. If empty, traffic is unencrypted. See docs/operations/security.md#the-node-key.
        key: PathBuf = PathBuf::new();
        /// Accept any caller without authentication, even over unencrypted connections from other machines. Use this only on
        /// a private network.
        insecure: bool = false;
        /// Accept only clients and nodes that run as the same Unix user as this node. Setting it to true, as
        /// `snakepit cluster up` does, also makes that user the verified principal of local requests. Default: `true`, unless
        /// the node has `node.key` or `node.insecure`.
        same_user_only: bool = false;
        /// Detect the machine's CPU, memory and accelerators, and add them as labels. See docs/operations/pools.md#node-labels-and-placement.
        detect_hardware: bool = true;
        /// Node labels, used for pool placement. They override detected labels. Range: 64 strings.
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
        /// Address for the HTTP API, MCP and the console; empty disables them. Range: IP:port.
        web: String = String::new();
        /// Origins that may call the HTTP API from a browser (CORS). See docs/guides/http.md#browsers-and-cors. Range: origins,
        /// separated by commas.
        web_origins: String = String::new();
        /// File with your own TLS certificate, for clients that do not know the node key. See
        /// docs/operations/remote.md#your-own-certificate.
        certificate: PathBuf = PathBuf::new();
        /// File with the private key for `listen.certificate`.
        certificate_key: PathBuf = PathBuf::new();
        /// Send small gRPC responses that are ready at the same time with one system call.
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
        /// Address for health checks and metrics. Range: host:port.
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
        /// Interval between the leader's heartbeats. Also the timeout for a single RPC.
        heartbeat_interval_ms: u64 = 100, 10..=MINUTE_MS;
        /// Minimum wait before an election once the leader's lease has expired. Must exceed two heartbeat intervals.
        election_timeout_min_ms: u64 = 300, 20..=10 * MINUTE_MS;
        /// Maximum wait before an election once the leader's lease has expired, and also the lease duration. Must exceed the
        /// minimum.
        election_timeout_max_ms: u64 = 600, 20..=10 * MINUTE_MS;
        /// Maximum number of entries between snapshots. A lower value speeds up restarts but writes more to disk.
        snapshot_entries: u64 = 100_000, 100..=1_000_000_000;
        /// Number of log entries to keep after a snapshot, so that a follower that lags slightly can catch up without one.
        log_entries_kept: u64 = 10_000, 0..=1_000_000_000;
        /// Approximate size limit of the Raft log. The node takes a snapshot by the time the log has grown by half this size.
        log_bytes_max: u64 = 4 * GIB, 64 * MIB..=1 << 50;
        /// Maximum number of commands batched into one proposal.
        proposal_commands_max: usize = 512, 1..=65_536;
        /// Maximum size of one proposal. A larger command is proposed on its own.
        proposal_bytes_max: usize = 256 << 10, KIB..=64 * MIB;
        /// Maximum number of uncommitted proposals in flight.
        proposals_in_flight_max: usize = 2, 1..=64;
        /// Maximum number of commands in the proposal queue. Must be at least `raft.proposal_commands_max`.
        propose_queue_max: usize = 16_384, 1..=1_000_000;
        /// Maximum total size of the commands in the proposal queue. Must be at least `limits.message_bytes_max`.
        propose_queue_bytes_max: usize = 64 << 20, MIB..=4 * GIB;
        /// Maximum size of the entries in one replication message. A larger entry is sent on its own.
        append_bytes_max: usize = 1 << 20, KIB..=64 * MIB;
        /// How long a node may defer applying a committed entry that nothing is waiting for; 0 applies it immediately.
        apply_lag_max_ms: u64 = 100, 0..=1_000;
        /// For reads on a follower, count that follower's vote toward the quorum that confirms the leader. This can save the
        /// leader a round trip to the other nodes.
        reads_with_votes: bool = true;
        /// Index of a log entry to apply as a no-op; 0 for none. Use this only for an entry that no node can apply. See
        /// docs/operations/operating.md#an-entry-that-cannot-be-applied.
        skip_entry: u64 = 0, 0..=i64::MAX as u64;
        /// Highest state machine version that this node supports. See docs/operations/upgrade.md.
        machine_version_max: u64 = *VERSIONS.end() as u64, *VERSIONS.start() as u64..=*VERSIONS.end() as u64;
    }
}

settings_struct! {
    /// Protection of the event log against changes.
    AuditSettings {
        /// File with the Ed25519 key that signs checkpoints; must be the same on all nodes. If empty, checkpoints are
        /// unsigned. See docs/operations/evidence.md#signing-keys.
        signing_key: PathBuf = PathBuf::new();
        /// Directory in which the node saves a signed checkpoint every hour, if the log has grown. Needs `signing_key`.
        /// If empty, none are saved.
        checkpoint_dir: PathBuf = PathBuf::new();
        /// How often the node compares its event log with those of the other nodes. Each comparison also re-reads some
        /// stored events. See docs/operations/cluster.md#corruption-detection-and-repair.
        compare_interval_ms: u64 = 5_000, 50..=60 * MINUTE_MS;
        /// Directory for archived events. If empty, `archive` in the data directory is used.
        archive_dir: PathBuf = PathBuf::new();
    }
}

settings_struct! {
    /// Continuous backup of the event log.
    ArchiveSettings {
        /// Where the leader uploads new events; must be the same on all nodes. If empty, nothing is uploaded. See
        /// docs/operations/backup.md#continuous-backup. Range: an `s3://` URL, or the absolute path of a shared directory.
        url: String = String::new();
        /// Time between two uploads. If all machines are lost, so are the writes of about this long.
        interval_s: u64 = 60, 1..=3_600;
        /// If this node's events and their indexes take more disk space, it drops the oldest ones that the archive has, and
        /// reads them from there when needed. The archive then has their only copy. 0 keeps all events. Needs `url`.
        local_bytes_max: u64 = 0, 0..=1 << 50;
    }
}

settings_struct! {
    /// Limits of the state and of requests. For limits of the state, the settings of the leader apply.
    LimitSettings {
        /// Maximum number of sessions in the cluster.
        sessions_max: u64 = 1_000_000, 1..=1_000_000_000;
        /// Maximum number of variables in one session.
        variables_per_session_max: u64 = 6_000, 1..=10_000_000;
        /// Maximum size of one value.
        value_bytes_max: u64 = 4 * MIB, KIB..=32 * MIB;
        /// Maximum number of variables in one batch read or write.
        batch_variables_max: u64 = 10_000, 1..=1_000_000;
        /// Maximum total size of the changes in one request: values, metadata and constraints, plus 1 KiB per variable,
        /// program and dependency.
        change_bytes_max: u64 = 6 * MIB, MIB..=GIB;
        /// Maximum metadata size per session or variable, counting keys and values.
        metadata_bytes_max: u64 = 64 * KIB, 0..=16 * MIB;
        /// Maximum size of one variable's constraints.
        constraints_bytes_max: u64 = 64 * KIB, 0..=16 * MIB;
        /// Minimum session TTL (time to live).
        ttl_min_ms: u64 = 1_000, 1..=YEAR_MS;
        /// Maximum session TTL. Must be at least `limits.ttl_min_ms`.
        ttl_max_ms: u64 = 100 * YEAR_MS, 1_000..=100 * YEAR_MS;
        /// Applies only while the cluster has nodes of 0.10.0, where an outage restarts all TTLs: the maximum of that
        /// extension, or 0 for no maximum. Otherwise an outage extends deadlines by its duration.
        outage_grace_max_ms: u64 = 0, 0..=100 * YEAR_MS;
        /// Maximum number of dependencies per variable. The same limit applies to its dependents.
        dependencies_per_variable_max: u64 = 256, 0..=100_000;
        /// Maximum number of programs (stored JSON documents) in one session.
        programs_per_session_max: u64 = 1_000, 0..=1_000_000;
        /// Maximum number of cluster-wide programs, which belong to no session.
        global_programs_max: u64 = 1_000_000, 0..=10_000_000;
        /// Maximum number of tools registered in one session.
        tools_per_session_max: u64 = 1_000, 0..=100_000;
        /// Maximum number of cluster-wide pools.
        pools_max: u64 = 256, 0..=10_000;
        /// Maximum size of one pool definition.
        pool_bytes_max: u64 = 64 * KIB, KIB..=MIB;
        /// Maximum number of data subjects, including erased ones. See docs/operations/erase.md.
        subjects_max: u64 = 1_000_000, 1..=1_000_000_000;
        /// Maximum length of a list that you change with list operations such as `append`.
        list_items_max: u64 = 1_000_000, 1..=1_000_000_000;
        /// Maximum number of open (unfinished) jobs in one session.
        jobs_per_session_max: u64 = 1_000_000, 0..=1_000_000_000;
        /// Maximum number of entries in a workflow's journal. A step or a wait has two. A workflow logs a warning at half
        /// of this limit, and is blocked when it reaches it.
        journal_entries_max: u32 = 10_000, 16..=100_000;
        /// Maximum number of concurrent watches on this node. A request that is waiting for a job counts as a watch.
        watches_max: usize = 10_000, 0..=1_000_000;
        /// Maximum number of updates buffered for one watcher. On overflow, the watch fails with an error that says where to
        /// resume.
        watch_updates_max: usize = 1_024, 16..=65_536;
        /// Maximum gRPC message size. Must exceed `limits.value_bytes_max`. Larger messages are rejected with OUT_OF_RANGE.
        message_bytes_max: usize = 64 << 20, 64 * KIB..=64 * MIB;
        /// Default timeout for requests without a deadline.
        request_timeout_ms: u64 = 30_000, 100..=60 * MINUTE_MS;
        /// Maximum number of concurrent requests on this node.
        concurrent_requests_max: usize = 4_096, 1..=1_000_000;
        /// Maximum number of client connections. The same limit applies separately to connections from other nodes.
        connections_max: usize = 4_096, 16..=1_000_000;
        /// Maximum total size of partially received client requests. The same limit applies separately to requests from this
        /// node's tools.
        received_bytes_max: usize = 1 << 30, 64 << 20..=64 << 30;
        /// Maximum number of connections to `listen.http`. At the limit, a new connection evicts the oldest one.
        http_connections_max: usize = 256, 1..=65_536;
        /// Maximum number of connections to `listen.web`. Each call or stream in progress uses one.
        web_connections_max: usize = 1_024, 16..=1_000_000;
        /// The node counts as full when the disk of `node.data_dir` has less free space than this; 0 disables the check.
        disk_reserve_bytes: u64 = GIB, 0..=1 << 50;
        /// Memory for caching blocks of the state, uncompressed. Raise it if the sessions in active use are much larger.
        block_cache_bytes: usize = 32 << 20, 32 * MIB..=1_024 * GIB;
    }
}

impl LimitSettings {
    /// The smallest valid `change_bytes_max`: a value with its constraints and metadata must fit.
    pub(crate) fn change_bytes_min(&self) -> u64 {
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
            outage_grace_max_ms: self.outage_grace_max_ms,
        }
    }
}

settings_struct! {
    /// Defaults for new sessions, and the warning before a limit is reached.
    SessionSettings {
        /// TTL for sessions created without one, between `limits.ttl_min_ms` and `limits.ttl_max_ms`. With 0 they don't
        /// expire, except that those of plain gRPC clients get one hour. Sessions of Python and MCP clients get at least 30
        /// days.
        default_ttl_s: u64 = 0, 0..=100 * YEAR_MS / 1_000;
        /// `doctor`, `cluster status` and the alerts warn from this percentage of `limits.sessions_max`, and of the other
        /// limits in docs/operations/capacity.md. For sessions, the node also logs a warning.
        warn_percent: u64 = 80, 1..=100;
    }
}

settings_struct! {
    /// Jobs that run on this node.
    JobSettings {
        /// If the leader hears nothing from this node for this long, it treats the node's running jobs as lost. At 80% of
        /// the timeout, the node itself stops the jobs that can restart elsewhere. See docs/guides/jobs.md.
        node_timeout_ms: u64 = 10_000, 1_000..=24 * 60 * MINUTE_MS;
        /// Maximum size of the items that are buffered for one job's stream. Readers never pause a job, so one that falls
        /// further behind sees a gap.
        stream_bytes_max: usize = 64 << 20, 64 * KIB..=64 * GIB;
        /// Maximum size of the buffered items of all jobs on this node. Above it, the node drops those of the oldest
        /// finished jobs, and then trims the largest buffers.
        stream_total_bytes_max: usize = 256 << 20, 64 * KIB..=64 * GIB;
    }
}

settings_struct! {
    /// Log records on standard error.
    LogSettings {
        /// Log level: `error`, `warn`, `info`, `debug` or `trace`. You can also set it per module:
        /// `info,snakepit_raft=debug`. Range: a filter.
        level: String = "info,openraft=error".to_owned();
        /// Log output format.
        format: LogFormat = LogFormat::Text;
    }
}

/// Format of log records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// One line of text per record.
    Text,
    /// One JSON object per record.
    Json,
}

settings_struct! {
    /// Spans of requests, sent to a collector.
    TelemetrySettings {
        /// OpenTelemetry collector that receives spans (OTLP over gRPC, without TLS); empty disables tracing. Range:
        /// `http://host:port`.
        otlp_endpoint: String = String::new();
        /// The `service.name` attribute of exported spans. Range: 1 to 255 bytes.
        service_name: String = "snakepit".to_owned();
        /// Sampling rate, in percent, for traces that start on this node. If the caller sends a `traceparent`, its sampling
        /// decision applies instead.
        sample_percent: u64 = 100, 0..=100;
        /// Timeout for each export, including the final one at shutdown.
        otlp_timeout_ms: u64 = 5_000, 10..=MINUTE_MS;
        /// Maximum number of spans queued for export. Further spans are dropped.
        otlp_queue_max: usize = 2_048, 1..=1_000_000;
    }
}
