//! Rows: the current state, which results from applying all events in order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::stored::Token;
use crate::{
    Answer, AttemptRow, JobRow, Kept, ListItems, Origin, Past, PausesRow, ReadyKey, SessionJobsRow,
    ToolJobsRow, Value,
};

/// Key of a row. Except for deadlines and indexes of jobs, keys of a session begin with its id, so that sessions can be
/// spread over several Raft groups.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RowKey {
    /// The row of the whole cluster.
    Head,
    /// A session, by id.
    Session(String),
    /// A variable, by session id and name.
    Variable(String, String),
    /// A stored answer, by session id, epoch and request id. The session id is empty for requests that begin or end a
    /// session, or belong to none.
    Request(String, u64, String),
    /// A session's deadline: milliseconds since 1970, session id.
    Deadline(u64, String),
    /// A program, by session id and program id. The session id of global programs is empty.
    Program(String, String),
    /// A global program's deadline: milliseconds since 1970, program id.
    ProgramDeadline(u64, String),
    /// A registered tool, by session id and name.
    Tool(String, String),
    /// A pool of the cluster, by name.
    Pool(String),
    /// A segment of archived events, by the position of its first event.
    Segment(u64),
    /// A subject, by name.
    Subject(String),
    /// The outages of all nodes.
    OutageEnd,
    /// Items of a list, by session id, variable name and the index of the first one.
    Chunk(String, String, u64),
    /// All users.
    Users,
    /// The nodes that the cluster shall have.
    Nodes,
    /// The last backup.
    Backup,
    /// An open job, by session id and name.
    Job(String, String),
    /// An ended job, by session id, epoch and name. A name has at most one row, open or ended.
    EndedJob(String, u64, String),
    /// What a session knows about its jobs, by its id. It exists from the first job until the session ends.
    SessionJobs(String),
    /// A ready job in its queue. Boxed, or all keys would be twice as large.
    Ready(Box<ReadyKey>),
    /// A job that waits for a time: milliseconds since 1970, session id, name.
    JobTimer(u64, String, String),
    /// A running attempt, by its call id.
    Attempt(String),
    /// The numbers of open jobs of a tool, by its name. It exists only while there are any.
    ToolJobs(String),
    /// Where no jobs start. It exists only while something is paused.
    Pauses,
    /// An open job that is only guessed to be serial. Its row is [`Row::Deadline`].
    SerialGuess(Box<crate::SerialGuess>),
    /// The releases of all deployed pools.
    Releases,
    /// A part of a release's bundle, by the position of its event.
    ReleasePart(u64),
    /// How much of its rate limit a tool has used, by its name.
    ToolPace(String),
    /// The steps of a job that has any, by session id, the epoch of its end or [`crate::OPEN_EPOCH`], and its name.
    JobSteps(String, u64, String),
    /// The jobs that wait for a variable, by session id and variable name. It exists only while there are any.
    JobWaiters(String, String),
    /// The workflows that wait for an open job, by the position of its submit.
    JobJoiners(u64),
    /// A workflow with an unanswered question: session id and job name.
    AskingJob(String, String),
    /// A blocked workflow: session id and job name.
    BlockedJob(String, String),
    /// A position after which no variable of this session was deleted. Only sessions that have had workflows track it.
    LastDeletion(String),
    /// A session that outlives its own deadline because of an outage, by id.
    SessionExtension(String),
    /// A global program that does so, by id.
    ProgramExtension(String),
    /// The lifetimes of users' tokens.
    TokenLifetimes,
    /// A write that a job has consumed: session id, variable name and the write's position. Position 0 has the variable's
    /// [`Row::SignalHeads`].
    ConsumedSignal(String, String, u64),
    /// An open cron job whose runs follow the rules of version 18, by the position of its submit. Its row is
    /// [`Row::Deadline`].
    SafeRuns(u64),
}

impl RowKey {
    /// The session of the [`RowPrefix`]es that can cover this key; empty if none can.
    pub fn prefix_session(&self) -> &str {
        match self {
            Self::Variable(session_id, _)
            | Self::Request(session_id, ..)
            | Self::Program(session_id, _)
            | Self::Tool(session_id, _)
            | Self::Chunk(session_id, ..)
            | Self::EndedJob(session_id, ..)
            | Self::JobSteps(session_id, ..)
            | Self::ConsumedSignal(session_id, ..) => session_id,
            _ => "",
        }
    }
}

/// Key for a request among the answers that outlive sessions.
pub(crate) fn outliving_request(session_id: &str, request_id: &str) -> String {
    format!("{}:{session_id}{request_id}", session_id.len())
}

/// All rows of one kind in one session.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RowPrefix {
    /// The variables.
    Variables(String),
    /// The stored answers.
    Requests(String),
    /// The stored answers of one epoch.
    RequestEpoch(String, u64),
    /// The programs.
    Programs(String),
    /// The registered tools.
    Tools(String),
    /// The items of all lists.
    Lists(String),
    /// The items of one list, by the variable's name.
    List(String, String),
    /// The chunks of one list whose first items have lower indexes than this.
    ListBefore(String, String, u64),
    /// The ended jobs.
    EndedJobs(String),
    /// The ended jobs of one epoch.
    EndedJobEpoch(String, u64),
    /// The steps of the ended jobs of one epoch.
    JobSteps(String, u64),
    /// The consumed signals.
    ConsumedSignals(String),
    /// The consumed signals of one variable, by its name.
    VariableSignals(String, String),
}

impl RowPrefix {
    /// The smallest key that the prefix can cover. Covered keys are consecutive.
    pub fn first_key(&self) -> RowKey {
        match self {
            Self::Variables(session_id) => RowKey::Variable(session_id.clone(), String::new()),
            Self::Requests(session_id) => RowKey::Request(session_id.clone(), 0, String::new()),
            Self::RequestEpoch(session_id, epoch) => {
                RowKey::Request(session_id.clone(), *epoch, String::new())
            }
            Self::Programs(session_id) => RowKey::Program(session_id.clone(), String::new()),
            Self::Tools(session_id) => RowKey::Tool(session_id.clone(), String::new()),
            Self::Lists(session_id) => RowKey::Chunk(session_id.clone(), String::new(), 0),
            Self::List(session_id, name) | Self::ListBefore(session_id, name, _) => {
                RowKey::Chunk(session_id.clone(), name.clone(), 0)
            }
            Self::EndedJobs(session_id) => RowKey::EndedJob(session_id.clone(), 0, String::new()),
            Self::EndedJobEpoch(session_id, epoch) => {
                RowKey::EndedJob(session_id.clone(), *epoch, String::new())
            }
            Self::ConsumedSignals(session_id) => {
                RowKey::ConsumedSignal(session_id.clone(), String::new(), 0)
            }
            Self::VariableSignals(session_id, name) => {
                RowKey::ConsumedSignal(session_id.clone(), name.clone(), 0)
            }
            Self::JobSteps(session_id, epoch) => {
                RowKey::JobSteps(session_id.clone(), *epoch, String::new())
            }
        }
    }

    /// Whether a key has this prefix.
    pub fn covers(&self, key: &RowKey) -> bool {
        match (self, key) {
            (Self::Variables(a), RowKey::Variable(b, _))
            | (Self::Requests(a), RowKey::Request(b, _, _))
            | (Self::Programs(a), RowKey::Program(b, _))
            | (Self::Tools(a), RowKey::Tool(b, _))
            | (Self::EndedJobs(a), RowKey::EndedJob(b, _, _))
            | (Self::ConsumedSignals(a), RowKey::ConsumedSignal(b, _, _))
            | (Self::Lists(a), RowKey::Chunk(b, _, _)) => a == b,
            (Self::List(a, name), RowKey::Chunk(b, key_name, _))
            | (Self::VariableSignals(a, name), RowKey::ConsumedSignal(b, key_name, _)) => {
                a == b && name == key_name
            }
            (Self::ListBefore(a, name, end), RowKey::Chunk(b, key_name, first)) => {
                first < end && a == b && name == key_name
            }
            (Self::RequestEpoch(a, epoch), RowKey::Request(b, key_epoch, _))
            | (Self::JobSteps(a, epoch), RowKey::JobSteps(b, key_epoch, _))
            | (Self::EndedJobEpoch(a, epoch), RowKey::EndedJob(b, key_epoch, _)) => {
                epoch == key_epoch && a == b
            }
            _ => false,
        }
    }
}

/// Content of a row, of the same variant as its key. Large rows that are read often are shared: a copy costs nothing
/// until it is changed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Row {
    /// For [`RowKey::Head`].
    Head(HeadRow),
    /// For [`RowKey::Session`].
    Session(Arc<SessionRow>),
    /// For [`RowKey::Variable`].
    Variable(Arc<VariableRow>),
    /// For [`RowKey::Request`]: the answer to the first attempt.
    Request(Answer),
    /// For [`RowKey::Deadline`], [`RowKey::ProgramDeadline`] and [`RowKey::JobTimer`].
    Deadline,
    /// For [`RowKey::Program`].
    Program(Arc<ProgramRow>),
    /// For [`RowKey::Tool`].
    Tool(ToolRow),
    /// For [`RowKey::Pool`].
    Pool(PoolRow),
    /// For [`RowKey::Segment`].
    Segment(SegmentRow),
    /// For [`RowKey::Subject`].
    Subject(SubjectRow),
    /// For [`RowKey::OutageEnd`]: the end of the last outage, milliseconds since 1970.
    OutageEnd(u64),
    /// For [`RowKey::Chunk`].
    Chunk(ChunkRow),
    /// For [`RowKey::Users`], by name.
    Users(Arc<BTreeMap<String, UserRow>>),
    /// For [`RowKey::Nodes`].
    Nodes(Arc<NodesRow>),
    /// For [`RowKey::Backup`].
    Backup(BackupRow),
    /// For [`RowKey::Job`] and [`RowKey::EndedJob`].
    Job(Arc<JobRow>),
    /// For [`RowKey::SessionJobs`].
    SessionJobs(SessionJobsRow),
    /// For [`RowKey::Ready`]: [`JobRow::position`], which [`StartJob`](crate::StartJob) must name.
    Ready(u64),
    /// For [`RowKey::Attempt`].
    Attempt(Arc<AttemptRow>),
    /// For [`RowKey::ToolJobs`].
    ToolJobs(ToolJobsRow),
    /// For [`RowKey::Pauses`].
    Pauses(PausesRow),
    /// For [`RowKey::Releases`].
    Releases(Arc<crate::ReleasesRow>),
    /// For [`RowKey::ReleasePart`].
    ReleasePart(#[serde(with = "crate::byte_string")] Vec<u8>),
    /// For [`RowKey::ToolPace`].
    ToolPace(crate::PaceRow),
    /// For [`RowKey::JobSteps`].
    JobSteps(crate::JobSteps),
    /// For [`RowKey::JobWaiters`], and with empty globs for [`RowKey::JobJoiners`].
    JobWaiters(crate::JobWaiters),
    /// For the [`RowKey::JobSteps`] of a workflow.
    Workflow(Arc<crate::WorkflowRow>),
    /// For [`RowKey::JobSteps`] with the name `JOB@PAGE`: the positions of consecutive journal entries.
    JournalPage(Vec<u64>),
    /// For [`RowKey::LastDeletion`].
    LastDeletion(u64),
    /// For [`RowKey::OutageEnd`], if there are capped grace periods or extensions.
    Outages(crate::OutagesRow),
    /// For [`RowKey::SessionExtension`] and [`RowKey::ProgramExtension`]: the deadline under which it is listed.
    Extension(u64),
    /// For [`RowKey::TokenLifetimes`], by user: that of the newest token that was given an end, in milliseconds.
    TokenLifetimes(BTreeMap<String, u64>),
    /// For [`RowKey::OutageEnd`], if an outage has recorded its duration.
    Downtimes(crate::OutagesRow, Vec<crate::Downtime>),
    /// For [`RowKey::ConsumedSignal`].
    ConsumedSignal(crate::ConsumedSignal),
    /// For [`RowKey::ConsumedSignal`] with position 0: by the glob of its wait, the latest write that was consumed.
    SignalHeads(BTreeMap<String, u64>),
}

/// State of the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeadRow {
    /// Position of the last event; 0 if there is none.
    pub position: u64,
    /// Time of the last event, milliseconds since 1970.
    pub time_ms: u64,
    /// Number of sessions.
    pub sessions: u64,
    /// Epochs of the stored answers that outlive sessions, see [`RowKey::Request`].
    pub answers: Kept,
    /// Number of events that belong to no session.
    pub revision: u64,
    /// Number of global programs.
    pub programs: u64,
    /// Number of pools.
    pub pools: u64,
    /// Position of the last change of a pool; 0 if none. Nodes compare it to detect changes.
    pub pools_position: u64,
    /// Position of the last archived event; 0 if there is none.
    pub archived: u64,
    /// Number of subjects, including erased ones.
    pub subjects: u64,
    /// Position of the last change of a subject; 0 if none. Nodes compare it to detect changes.
    pub subjects_position: u64,
}

/// How nodes serve a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionConfig {
    /// Whether nodes may read variables from their own rows.
    pub enable_caching: bool,
    /// Maximum age of the rows that they read this way, in milliseconds.
    pub cache_ttl_ms: u64,
    /// Whether nodes log each request on the session.
    pub enable_telemetry: bool,
}

/// A session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRow {
    /// Its id.
    pub id: String,
    /// Client metadata.
    pub metadata: BTreeMap<String, String>,
    /// When it was created, milliseconds since 1970.
    pub created_ms: u64,
    /// Time to live after its last use, in milliseconds.
    pub ttl_ms: u64,
    /// The last recorded use, milliseconds since 1970. The deadline counts from it.
    pub touched_ms: u64,
    /// Number of its events.
    pub revision: u64,
    /// Number of its variables.
    pub variables: u64,
    /// Epochs of its stored answers.
    pub answers: Kept,
    /// How nodes serve the session.
    pub config: SessionConfig,
    /// The exported session that it is a copy of; empty if none.
    pub imported_from: String,
    /// Number of values that its variables have had.
    pub updates: u64,
    /// Number of its programs.
    pub programs: u64,
    /// Number of its registered tools.
    pub tools: u64,
    /// Names of the variables with a lock, which may have expired.
    pub locked: BTreeSet<String>,
    /// By pool: the worker that runs its calls.
    pub bindings: BTreeMap<String, Binding>,
    /// Subject whose key encrypts its values; empty if none.
    pub subject: String,
}

/// The only worker of a pool that runs the calls of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    /// The worker's node.
    pub node: u64,
    /// The worker's id.
    pub worker: String,
}

impl SessionRow {
    /// Number of variables, programs and tools that are deleted with the session.
    pub fn resources(&self) -> u64 {
        self.variables + self.programs + self.tools
    }

    /// Texts that can be long or many. Their size decides what is accepted, so this list never changes.
    pub fn texts(&self) -> impl Iterator<Item = &String> {
        texts_of(&self.metadata).chain(&self.locked)
    }

    /// Whether to record a use at this time: a tenth of the time to live has passed since the last one.
    pub fn wants_touch(&self, time_ms: u64) -> bool {
        time_ms.saturating_sub(self.touched_ms) >= self.ttl_ms / 10
    }

    /// Whether a day has passed since the last recorded use. Then a read is recorded too, so that the session doesn't look
    /// idle for a tenth of a long time to live.
    pub fn wants_daily_touch(&self, time_ms: u64) -> bool {
        time_ms.saturating_sub(self.touched_ms) >= 24 * 3_600_000
    }
}

/// A variable.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VariableRow {
    /// `var_<name>_<n>`.
    pub id: String,
    /// Its name, unique in the session.
    pub name: String,
    /// Its type's name.
    pub type_name: String,
    /// Its value.
    pub value: Value,
    /// Its constraints: a JSON object, or empty.
    pub constraints_json: String,
    /// Its metadata.
    pub metadata: BTreeMap<String, String>,
    /// From 1, increased by each value.
    pub version: u64,
    /// When it was first registered, milliseconds since 1970.
    pub created_ms: u64,
    /// When its value was set, milliseconds since 1970.
    pub updated_ms: u64,
    /// Whether a tool call set the value.
    pub by_tool: bool,
    /// Positions of the events that set the current version and earlier ones. Each version is the one before it in the
    /// list without its lowest set bit. Never empty.
    pub chain: Vec<u64>,
    /// Its access rules, or empty.
    pub access_json: String,
    /// Position of the last event that set its type, constraints or access rules.
    pub rules_position: u64,
    /// Variables that it depends on, with the kind of dependency.
    pub depends_on: BTreeMap<String, String>,
    /// Variables that depend on it, with the kind of dependency.
    pub dependents: BTreeMap<String, String>,
    /// The optimizer's lock. An expired lock stays here until it is removed.
    pub lock: Option<Lock>,
}

impl VariableRow {
    /// Position of the event that set the current version.
    pub fn position(&self) -> u64 {
        self.chain.first().copied().unwrap_or(0)
    }

    /// Positions of the versions that the next version links to.
    pub fn past_of_next(&self) -> Option<Past> {
        let position = |index: usize| self.chain.get(index).copied().unwrap_or(0);
        Some(Past {
            previous: position(0),
            skip: position((self.version + 1).trailing_zeros() as usize),
        })
    }

    /// Texts that can be long or many, without the value. Their size decides what is accepted, so this list never changes.
    pub fn texts(&self) -> impl Iterator<Item = &String> {
        [&self.constraints_json, &self.access_json]
            .into_iter()
            .chain(texts_of(&self.metadata))
            .chain(self.kept_texts())
    }

    /// Those of [`Self::texts`] that stay if the variable is registered again.
    pub(crate) fn kept_texts(&self) -> impl Iterator<Item = &String> {
        let lock = self.lock.iter().flat_map(|lock| texts_of(&lock.config));
        texts_of(&self.depends_on)
            .chain(texts_of(&self.dependents))
            .chain(lock)
    }

    /// Size of [`Self::texts`] in bytes, which counts as work.
    pub fn documents_bytes(&self) -> u64 {
        self.texts().map(|text| text.len() as u64).sum()
    }

    /// The lock, if it has not expired.
    pub fn lock_at(&self, time_ms: u64) -> Option<&Lock> {
        self.lock
            .as_ref()
            .filter(|lock| time_ms < lock.expires_ms())
    }
}

fn texts_of(map: &BTreeMap<String, String>) -> impl Iterator<Item = &String> {
    map.iter().flat_map(|(key, value)| [key, value])
}

/// The lock of an optimizer on a variable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    /// `opt_<name>_<n>`, never reused. Long or unusual names are shortened.
    pub optimization_id: String,
    /// Id of the optimizer.
    pub optimizer_id: String,
    /// The principal that started the optimization; empty if it gave no name.
    pub principal: String,
    /// The optimizer's configuration.
    pub config: BTreeMap<String, String>,
    /// When the optimization started, milliseconds since 1970.
    pub started_ms: u64,
    /// When the owner last renewed the lock, milliseconds since 1970.
    pub renewed_ms: u64,
    /// Time until the lock expires after that, in milliseconds.
    pub lease_ms: u64,
}

impl Lock {
    /// Whether a request comes from the owner: it carries the optimization id, or none and the same principal.
    pub fn is_owned_by(&self, origin: &Origin) -> bool {
        if origin.optimization_id.is_empty() {
            origin.principal.name == self.principal
        } else {
            origin.optimization_id == self.optimization_id
        }
    }

    /// When the lock expires, milliseconds since 1970. At this moment, it has no effect.
    pub fn expires_ms(&self) -> u64 {
        self.renewed_ms.saturating_add(self.lease_ms)
    }
}

/// A program.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProgramRow {
    /// Its id.
    pub id: String,
    /// Its content.
    pub value: Value,
    /// Its metadata.
    pub metadata: BTreeMap<String, String>,
    /// From 1, increased by each change.
    pub version: u64,
    /// When it was created, milliseconds since 1970.
    pub created_ms: u64,
    /// When it was last changed or renewed, milliseconds since 1970.
    pub updated_ms: u64,
    /// Time to live after the last change, in milliseconds; 0 in a session.
    pub ttl_ms: u64,
}

/// A registered tool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ToolRow {
    /// Its name.
    pub name: String,
    /// The worker that offers the tool.
    pub worker_id: String,
    /// An encoded `snakepit.bridge.ToolSpec`.
    pub spec: Vec<u8>,
}

/// A pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolRow {
    /// Its name.
    pub name: String,
    /// Its settings, a JSON object.
    pub definition_json: String,
    /// From 1, increased by each change.
    pub version: u64,
    /// When it was created, milliseconds since 1970.
    pub created_ms: u64,
    /// When it was last changed, milliseconds since 1970.
    pub updated_ms: u64,
}

/// A segment of archived events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentRow {
    /// Position of its first event.
    pub first: u64,
    /// Position of its last event.
    pub last: u64,
    /// Root of the Merkle tree of all events up to the last one, 32 bytes.
    pub root: Vec<u8>,
    /// Hash of the event chain at the last event, 32 bytes.
    pub hash: Vec<u8>,
    /// When it was archived, milliseconds since 1970.
    pub archived_ms: u64,
}

/// A subject: a person or thing whose encrypted values can be erased together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubjectRow {
    /// Its name.
    pub name: String,
    /// Id of its key. Nodes store the key itself in separate files.
    pub key_id: String,
    /// When it was registered, milliseconds since 1970.
    pub created_ms: u64,
    /// When its key was destroyed, milliseconds since 1970; 0 if it still exists.
    pub erased_ms: u64,
}

/// A user: a person or a service that connects with a token.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UserRow {
    /// Names of its roles.
    pub roles: Vec<String>,
    /// Patterns for the ids of the sessions that it may use. Without any, it may use all.
    pub sessions: Vec<String>,
    /// Its tokens, the newest one first; at most two.
    pub tokens: Vec<Token>,
}

/// The nodes that the cluster shall have. The leader changes the members of the Raft group until they match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodesRow {
    /// The highest id that a node has ever had. New nodes need higher ones.
    pub highest: u64,
    /// The nodes, by id.
    pub nodes: BTreeMap<u64, NodeRow>,
    /// The last removed nodes. The others must find them, because they may have a vote for some more time.
    pub removed: BTreeMap<u64, NodeRow>,
}

impl NodesRow {
    /// A node with its latest addresses, also if it was removed.
    pub fn known(&self, id: u64) -> Option<&NodeRow> {
        self.nodes.get(&id).or_else(|| self.removed.get(&id))
    }
}

/// A node that the cluster shall have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRow {
    /// Random id of its data directory.
    pub incarnation: String,
    /// Its host:port for clients.
    pub client: String,
    /// Its host:port for other nodes.
    pub peer: String,
    /// Its host:port for health checks and metrics.
    pub http: String,
    /// Its host:port for browsers; empty if it has none.
    pub web: String,
    /// Whether it shall have a vote.
    pub voter: bool,
}

impl NodeRow {
    pub(crate) fn texts(&self) -> [&String; 5] {
        [
            &self.incarnation,
            &self.client,
            &self.peer,
            &self.http,
            &self.web,
        ]
    }
}

/// The last backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRow {
    /// Position of its last event.
    pub position: u64,
    /// When it was complete, milliseconds since 1970.
    pub time_ms: u64,
}

/// Consecutive items of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkRow {
    /// Index of the first item in the chunk before this one.
    pub previous: u64,
    /// At least one item.
    pub items: ListItems,
}
