//! Limits that the state machine checks.

/// Maximum length of session ids, variable names, request ids and principals, in bytes.
pub const ID_BYTES_MAX: usize = 256;
/// Maximum length of a rejection's message, in bytes. One batch can produce thousands.
pub const REJECTION_BYTES_MAX: usize = 1 << 10;
/// Bytes that each event adds to the size of a change, see [`Limits::change_bytes_max`]. Applying an event takes about
/// as long as writing this many bytes of a value.
pub const EVENT_BYTES: u64 = 1 << 10;
/// Maximum number of variables to visit when searching for cycles of dependencies.
pub const DEPENDENCIES_VISITED_MAX: usize = 4_096;
/// Maximum size of an integer, in bits: about 4,900 decimal digits. The time to parse and print them grows with the
/// square of their number. Python refuses more than 4,300.
pub const INTEGER_BITS_MAX: u64 = 16 << 10;
/// Maximum number of digits to parse as a number.
pub const NUMBER_DIGITS_MAX: usize = 5_000;
/// Maximum length of access rules, in bytes.
pub const ACCESS_BYTES_MAX: usize = 16 << 10;
/// Minimum lease of an optimization, in milliseconds.
pub const LEASE_MIN_MS: u64 = 1_000;
/// Maximum lease of an optimization, in milliseconds.
pub const LEASE_MAX_MS: u64 = 24 * 3_600_000;
/// Maximum length of the worker id when tools are registered, in bytes.
pub const WORKER_ID_BYTES_MAX: usize = 1_024;
/// Maximum length of a pool name, in bytes.
pub const POOL_NAME_BYTES_MAX: usize = 64;
/// Maximum number of pools in which one session may be bound to a worker.
pub const BINDINGS_PER_SESSION_MAX: usize = 64;
/// Bytes by which the arguments, the result or a batch of chunks of a call may exceed [`Limits::value_bytes_max`].
pub const CALL_EXTRA_BYTES_MAX: u64 = 64 << 10;
/// Maximum length of the error type of a call, in bytes.
pub const ERROR_TYPE_BYTES_MAX: usize = 1_024;
/// Length of the digest of a call's arguments or result, in bytes.
pub const DIGEST_BYTES: usize = 32;
/// Length of a hash of the event chain and of a root of the Merkle tree, in bytes.
pub const HASH_BYTES: usize = 32;
/// Prefix of the ids of all sealed sessions, and of no others. By the prefix, a node knows without the session's row
/// that values must not be proposed in plain text.
pub const SEALED_PREFIX: &str = "sealed:";
/// Maximum number of bytes that sealing adds to a value, not counted in [`Limits::value_bytes_max`].
pub const SEALED_EXTRA_BYTES: u64 = 128;
/// Length of a key id, in hexadecimal digits.
pub const KEY_ID_BYTES: usize = 32;
/// Maximum number of calls in one record.
pub const RECORDED_CALLS_MAX: usize = 1_024;
/// Maximum number of variable versions in the list of reads of one call.
pub const CALL_READS_MAX: usize = 256;
/// Maximum number of reads in one record, for all its calls together.
pub const RECORDED_READS_MAX: usize = 8_192;
/// Maximum number of variables that a commit can depend on, without depending on the whole session.
pub const SEEN_MAX: usize = 256;
/// Maximum number of users. All of them are one row.
pub const USERS_MAX: usize = 1_000;
/// Maximum length of the name of a user or a role, in bytes.
pub const USER_NAME_BYTES_MAX: usize = 64;
/// Maximum number of roles of one user.
pub const USER_ROLES_MAX: usize = 8;
/// Maximum number of patterns for the sessions of one user.
pub const USER_SESSIONS_MAX: usize = 16;
/// Maximum number of nodes. Each of them asks all others for their load.
pub const NODES_MAX: usize = 100;
/// Maximum number of chunks in one batch.
pub const CHUNKS_PER_BATCH_MAX: usize = 1_024;
/// Maximum length of the name of a job, in bytes.
pub const JOB_NAME_BYTES_MAX: usize = 128;
/// Maximum length of the reason why a job was ended, postponed or paused, in bytes. Longer ones are cut.
pub const JOB_REASON_BYTES_MAX: usize = 1_024;
/// Maximum number of retries of a job.
pub const JOB_RETRIES_MAX: u32 = 1_000;
/// Number of lost attempts with which a repeatable job fails, unless it has more retries: see
/// [`JobRules::losses_max`](crate::JobRules::losses_max).
pub const JOB_LOSSES_MAX: u32 = 5;
/// Maximum number of jobs for whose end one job waits.
pub const JOBS_AWAITED_MAX: usize = 2_000;
/// Maximum number of jobs that wait for the end of the same job.
pub const JOB_DEPENDENTS_MAX: usize = 16;
/// Maximum number of jobs that wait for the same variable.
pub const JOB_WAITERS_MAX: usize = 1_000;
/// Maximum number of jobs that wait for the variables that one command changes.
pub const JOBS_WOKEN_MAX: usize = 4_000;
/// Maximum number of jobs that one command stops.
pub const JOBS_STOPPED_MAX: usize = 256;
/// Number of steps that a job can store even if all of them read their idempotency key.
pub const JOB_STEPS_MAX: usize = 1_000;
/// Maximum number of entries in a workflow's journal. Nodes have a lower, configurable limit.
pub const JOURNAL_ENTRIES_MAX: u32 = 100_000;
/// Maximum number of journal entries in one command.
pub(crate) const JOURNAL_BATCH_MAX: usize = 256;
/// Maximum number of variables, questions and jobs that one workflow waits for at a time. A question counts once per glob.
pub(crate) const WORKFLOW_WAITS_MAX: usize = 4_000;
/// Maximum number of workflows that wait for one job.
pub(crate) const JOB_JOINERS_MAX: usize = 100;
/// Maximum number of globs for the principals who may answer a question.
pub(crate) const QUESTION_GLOBS_MAX: usize = 16;

macro_rules! limits {
    ($($(#[$doc:meta])* $name:ident = $default:expr;)*) => {
        /// Limits that the leader adds to a proposal, so that all nodes use the same numbers even if their settings
        /// differ.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct Limits {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Default for Limits {
            fn default() -> Self {
                Self { $($name: $default,)* }
            }
        }

        impl Limits {
            pub(crate) const NAMES: &[&str] = &[$(stringify!($name)),*];
            const NUMBER: usize = Self::NAMES.len();

            /// All limits, in the order of their fields.
            pub fn to_list(&self) -> [u64; Self::NUMBER] {
                [$(self.$name),*]
            }

            /// The limits in a list. `None` if it has fewer than the first release had. Later limits that are missing
            /// get fixed values, and limits that only a newer release knows are ignored.
            pub fn from_list(list: &[u64]) -> Option<Self> {
                let added = list.len().checked_sub(Self::FIRST_NUMBER)?;
                let missing = ADDED.iter().skip(added);
                let mut values = list.iter().chain(missing).copied();
                Some(Self { $($name: values.next()?,)* })
            }
        }
    };
}

impl Limits {
    /// Number of limits in the entries of the first release.
    pub const FIRST_NUMBER: usize = 16;
}

/// The values of all later limits in entries that lack them. They never change, because all nodes must decide an old
/// entry alike.
const ADDED: [u64; Limits::NUMBER - Limits::FIRST_NUMBER] = [1_000_000, 1_000_000, 0];

// The order is a stored format: a new limit goes to the end, and none is removed.
limits! {
    /// Maximum number of sessions in the cluster.
    sessions_max = 100_000;
    /// Maximum number of variables in one session.
    variables_per_session_max = 6_000;
    /// Maximum size of one value, in bytes.
    value_bytes_max = 4 << 20;
    /// Maximum number of variables that one batch sets.
    batch_variables_max = 2_000;
    /// Maximum size of the changes of one request, in bytes: values, metadata and constraints, and [`EVENT_BYTES`] for
    /// each variable, program and dependency. A node applies nothing else meanwhile.
    change_bytes_max = 6 << 20;
    /// Maximum size of the metadata of a session or variable, keys and values together, in bytes.
    metadata_bytes_max = 64 << 10;
    /// Maximum size of the constraints of one variable, in bytes.
    constraints_bytes_max = 64 << 10;
    /// Minimum time to live of a session or global program, in milliseconds.
    ttl_min_ms = 1_000;
    /// Maximum time to live of a session or global program, in milliseconds.
    ttl_max_ms = 366 * 24 * 3_600_000;
    /// Maximum number of variables that one variable may depend on, and that may depend on it.
    dependencies_per_variable_max = 256;
    /// Maximum number of programs in one session.
    programs_per_session_max = 1_000;
    /// Maximum number of global programs.
    global_programs_max = 10_000;
    /// Maximum number of tools registered in one session.
    tools_per_session_max = 1_000;
    /// Maximum number of pools that the cluster stores.
    pools_max = 256;
    /// Maximum size of a pool's definition, in bytes.
    pool_bytes_max = 64 << 10;
    /// Maximum number of subjects, including erased ones.
    subjects_max = 1_000_000;
    /// Maximum number of items in a list that a commit changes at its end.
    list_items_max = 1_000_000;
    /// Maximum number of open jobs in one session.
    jobs_per_session_max = 1_000_000;
    /// For entries of versions 15 to 17: the maximum time for which an outage keeps sessions and global programs alive
    /// after its end, in milliseconds. With 0, they get their whole time to live.
    outage_grace_max_ms = 0;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_from_lists_of_any_release() {
        let limits = Limits {
            subjects_max: 7,
            ..Limits::default()
        };
        let mut list = limits.to_list().to_vec();
        assert_eq!(Limits::from_list(&list), Some(limits));
        assert_eq!(Limits::from_list(&list[..Limits::FIRST_NUMBER - 1]), None);
        list.push(9);
        assert_eq!(
            Limits::from_list(&list),
            Some(limits),
            "a newer release has one more"
        );
    }
}
