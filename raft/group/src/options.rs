//! Settings of the Raft group.

use std::time::Duration;

use snakepit_machine::{Limits, VERSIONS};

/// Maximum size of a message that nodes accept from each other, in bytes. It does not depend on the settings: a node
/// that refused an entry of the leader would stop the replication to it, and perhaps all writes. An entry has at most 64
/// MiB, and a message may contain as much before it.
pub const PEER_MESSAGE_BYTES_MAX: usize = (2 * 64 + 1) << 20;

/// Settings of the Raft group. They should be the same on all nodes, but may differ temporarily.
#[derive(Clone, Debug)]
pub struct RaftOptions {
    /// Time between two heartbeats of the leader, in milliseconds.
    pub heartbeat_interval_ms: u64,
    /// Minimum time between the end of a leader's lease and an election, in milliseconds.
    pub election_timeout_min_ms: u64,
    /// Maximum time between the end of a leader's lease and an election, in milliseconds. The lease has the same length
    /// and starts with the last heartbeat, so a failed leader is replaced after twice this time at most.
    pub election_timeout_max_ms: u64,
    /// Maximum number of entries between two snapshots.
    pub snapshot_entries: u64,
    /// Number of entries that stay in the log although a snapshot covers them.
    pub log_entries_kept: u64,
    /// Approximate maximum size of the log, in bytes. After half of it, there is a new snapshot. Then at most half of it
    /// stays in the log, or all of it while a follower needs it.
    pub log_bytes_max: u64,
    /// Maximum size of the entries in one message to a follower, in bytes. A larger entry is sent alone.
    pub append_bytes_max: usize,
    /// Maximum number of commands in one entry.
    pub proposal_commands_max: usize,
    /// Size of commands at which an entry accepts no more, in bytes.
    pub proposal_bytes_max: usize,
    /// Maximum number of proposed entries without a response.
    pub proposals_in_flight_max: usize,
    /// Maximum number of writes that wait to be proposed.
    pub propose_queue_max: usize,
    /// Maximum size of the writes that wait to be proposed, in bytes.
    pub propose_queue_bytes_max: usize,
    /// Maximum size of a message with an entry that this node proposes, in bytes. Every node accepts larger ones, see
    /// [`PEER_MESSAGE_BYTES_MAX`].
    pub message_bytes_max: usize,
    /// Maximum time between the commit of an entry and its application on a node where no caller waits for it. The
    /// leader may delay the commit message by a tenth of this time, and the node may then delay the entry to apply it
    /// with others. 0 disables delays.
    pub apply_lag_max: Duration,
    /// Whether the vote of a node that reads counts towards the quorum that confirms the leader, see
    /// [`crate::read::voted_term`].
    pub reads_with_votes: bool,
    /// Index of a log entry that cannot be applied and is treated as empty, the same on all nodes; 0 for none.
    pub skip_entry: u64,
    /// Highest version of the state machine that this node may run.
    pub machine_version_max: u32,
    /// Limits that this node adds to each entry it proposes.
    pub limits: Limits,
}

impl Default for RaftOptions {
    fn default() -> Self {
        Self {
            heartbeat_interval_ms: 100,
            election_timeout_min_ms: 300,
            election_timeout_max_ms: 600,
            snapshot_entries: 100_000,
            log_entries_kept: 10_000,
            log_bytes_max: 4 << 30,
            append_bytes_max: 1 << 20,
            proposal_commands_max: 512,
            proposal_bytes_max: 256 << 10,
            proposals_in_flight_max: 2,
            propose_queue_max: 16_384,
            propose_queue_bytes_max: 64 << 20,
            message_bytes_max: 64 << 20,
            apply_lag_max: Duration::from_millis(100),
            reads_with_votes: true,
            skip_entry: 0,
            machine_version_max: *VERSIONS.end(),
            limits: Limits::default(),
        }
    }
}

impl RaftOptions {
    /// Maximum time for another node to respond to a message.
    pub(crate) fn rpc_timeout(&self) -> Duration {
        Duration::from_millis(self.heartbeat_interval_ms.max(1))
    }

    /// How long a leader's lease lasts after the last response of a follower.
    pub(crate) fn lease(&self) -> Duration {
        Duration::from_millis(self.election_timeout_max_ms)
    }

    /// How long a voter waits for the remaining ones after a quorum has lost the leader. Voters that choose a candidate
    /// from different answers may split the vote.
    pub(crate) fn straggler_timeout(&self) -> Duration {
        Duration::from_millis(self.election_timeout_min_ms) / 10
    }

    /// The settings for openraft.
    pub(crate) fn config(&self) -> Result<openraft::Config, openraft::ConfigError> {
        let config = openraft::Config {
            heartbeat_interval: self.heartbeat_interval_ms,
            election_timeout_min: self.election_timeout_min_ms,
            election_timeout_max: self.election_timeout_max_ms,
            // `append_bytes_max` limits the size of a message. This only limits the number of small entries.
            max_payload_entries: 4_096,
            replication_lag_threshold: self.snapshot_entries.saturating_add(self.log_entries_kept),
            // With more than three voters, a leader without a quorum could otherwise prevent the others from voting.
            quorum_loss_probe_interval: Some(4 * self.election_timeout_max_ms),
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(self.snapshot_entries),
            // The module `purge` decides what is purged.
            max_in_snapshot_log_to_keep: u64::MAX,
            install_snapshot_timeout: 600_000,
            broadcast_submitted_on_append: Some(true),
            enable_pre_vote: Some(true),
            // A restarted leader would start an election without a pre-vote. Its log may be too short to win, and its new
            // term would stop the election of `failover`.
            enable_leader_restore: Some(false),
            backoff: Some("10ms 20ms ..200ms".to_owned()),
            ..openraft::Config::default()
        };
        config.validate()
    }
}
