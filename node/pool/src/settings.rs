//! Settings of a pool, with defaults and validation. The table in `docs/reference/settings.md` is made from their comments.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use snakepit_schedule::Schedules;

use crate::labels::{label_problems, placement_problems};
use crate::settings_struct::out_of_range;

/// Maximum number of calls that one worker runs at once.
pub const SLOTS_MAX: u32 = 1024;
/// Maximum number of unanswered calls of one worker.
pub const CREDITS_MAX: u32 = 65_536;
/// Maximum of `message_bytes_max`, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 1 << 30;
/// Reserved in a worker's message for the fields around the request.
const MESSAGE_OVERHEAD_BYTES: usize = 1024;
/// Maximum of most durations.
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// How long running calls and jobs may continue when their node stops, unless their pool sets `drain_timeout_ms`.
pub const STOP_GRACE_DEFAULT: Duration = Duration::from_secs(5);
/// How many times as many heartbeats a busy worker may miss as an idle one. A tool may hold Python's global
/// lock in foreign code for long; its deadline limits that.
pub const BUSY_HEARTBEAT_FACTOR: u32 = 12;

/// Environment variables that only the node may set.
pub(crate) const RESERVED: &[&str] = &[
    "SNAKEPIT_WORKER_SOCKET",
    "SNAKEPIT_WORKER_FRAMES",
    "SNAKEPIT_WORKER_TOKEN",
    "SNAKEPIT_WORKER_ID",
    "SNAKEPIT_WORKER_ADAPTER",
    "SNAKEPIT_WORKER_SLOTS",
    "SNAKEPIT_WORKER_CREDITS",
    "SNAKEPIT_NODE_PID",
    "SNAKEPIT_NODE_ID",
    "SNAKEPIT_POOL",
    "SNAKEPIT_PROCESS",
    "SNAKEPIT_MESSAGE_BYTES_MAX",
    "SNAKEPIT_WORKER_CONCURRENCY",
    "SNAKEPIT_WORKER_INSTANCE",
    "SNAKEPIT_WORKER_RECONNECT_MS",
    "SNAKEPIT_WORKER_PLACE",
    "SNAKEPIT_WORKER_TYPED_RESULTS",
    "SNAKEPIT_WORKER_STANDBY",
    INSTANCE,
];

/// Marks all processes of one run of a node, even if they change their process group or session; see `guard`.
pub(crate) const INSTANCE: &str = "SNAKEPIT_INSTANCE";

/// Whether only the node may have this environment variable. The headers of a telemetry exporter contain its
/// credentials.
pub(crate) fn is_node_only(name: &[u8]) -> bool {
    name.starts_with(b"SNAKEPIT_") || (name.starts_with(b"OTEL_") && name.ends_with(b"_HEADERS"))
}

snakepit_machine::text_enum! {
    /// How a worker runs calls at the same time.
    #[derive(Default, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Concurrency as name {
        /// One call at a time; add workers for parallelism.
        #[default]
        Process = "process",
        /// One thread per slot.
        Thread = "thread",
        /// Up to `slots` async calls share an event loop; sync tools run one at a time.
        Asyncio = "asyncio",
    }
}

snakepit_machine::text_enum! {
    /// How worker processes are started.
    #[derive(Default, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Start as name {
        /// Fork from a process that has already loaded the runtime, which takes a few milliseconds.
        #[default]
        Fork = "fork",
        /// Start a fresh process for each worker.
        Spawn = "spawn",
    }
}

snakepit_machine::text_enum! {
    /// Which worker runs a session's calls.
    #[derive(Default, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Affinity as name {
        /// The same worker if it is free, otherwise any worker.
        #[default]
        Hint = "hint",
        /// Always the same worker; calls queue while it is busy.
        StrictQueue = "strict_queue",
        /// Always the same worker; calls are rejected while it is busy.
        StrictFailFast = "strict_fail_fast",
        /// Any worker, preferably a local one.
        None = "none",
    }
}

impl Affinity {
    /// Whether sessions are bound to their workers.
    pub fn is_strict(self) -> bool {
        matches!(self, Self::StrictQueue | Self::StrictFailFast)
    }
}

/// The value of `affinity`, which remembers whether it was set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Affinity", into = "Affinity")]
pub struct AffinitySetting(Option<Affinity>);

impl AffinitySetting {
    pub(crate) fn is_set(self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn is_strict(self) -> bool {
        self.0.is_some_and(Affinity::is_strict)
    }
}

impl From<Affinity> for AffinitySetting {
    fn from(affinity: Affinity) -> Self {
        Self(Some(affinity))
    }
}

impl From<AffinitySetting> for Affinity {
    fn from(setting: AffinitySetting) -> Self {
        setting.0.unwrap_or_default()
    }
}

snakepit_machine::text_enum! {
    /// What the log records about calls.
    #[derive(Default, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Journal as name {
        /// Nothing.
        Off = "off",
        /// Caller, tool, worker, duration and outcome, written asynchronously.
        #[default]
        Outcome = "outcome",
        /// Also the arguments (before the call runs) and the result (before the caller receives it).
        Full = "full",
    }
}

snakepit_machine::text_enum! {
    /// When the adapter's class is instantiated.
    #[derive(Default, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    pub enum Instance as name {
        /// Follow the class's `instance` attribute, which defaults to once per call.
        #[default]
        Adapter = "adapter",
        /// Once per call.
        Request = "request",
        /// Once per worker.
        Worker = "worker",
        /// Once per worker, unless the class sets `instance = "request"`.
        PreferWorker = "prefer_worker",
    }
}

/// A number that remembers whether it was set. Otherwise, it converts to `DEFAULT`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
pub struct Defaulted<const DEFAULT: u64>(Option<u64>);

impl<const DEFAULT: u64> From<u64> for Defaulted<DEFAULT> {
    fn from(number: u64) -> Self {
        Self(Some(number))
    }
}

impl<const DEFAULT: u64> From<Defaulted<DEFAULT>> for u64 {
    fn from(number: Defaulted<DEFAULT>) -> Self {
        number.0.unwrap_or(DEFAULT)
    }
}

/// The value of `cancel_grace_ms`, which remembers whether it was set.
pub type CancelGrace = Defaulted<500>;

/// The value of `drain_timeout_ms`, which remembers whether it was set.
pub type DrainTimeout = Defaulted<6_000>;

impl DrainTimeout {
    /// How long running calls and jobs may continue when their node stops.
    pub(crate) fn at_stop(self) -> Duration {
        self.0.map_or(STOP_GRACE_DEFAULT, Duration::from_millis)
    }
}

/// Declares [`PoolSettings`]. If a setting in `workers` changes, all workers are replaced, because they received it when
/// they started. Only the node uses the settings in `node`.
macro_rules! pool_settings {
    (
        workers { $( $(#[$doc:meta])* $name:ident: $type:ty = $default:expr $(, $range:expr)?; )* }
        node { $($node_settings:tt)* }
    ) => {
        crate::settings_struct! {
            /// A named set of workers that run the same adapter. Durations are in milliseconds.
            PoolSettings {
                $( $(#[$doc])* $name: $type = $default $(, $range)?; )*
                $($node_settings)*
            }
        }

        impl PoolSettings {
            /// Whether workers with the `previous` settings must be replaced.
            pub(crate) fn needs_new_workers(&self, previous: &Self) -> bool {
                $( self.$name != previous.$name )||*
            }
        }
    };
}

pool_settings! {
    workers {
        /// Pool name. Range: 1 to 64 letters, digits, `-` and `_`.
        name: String = "default".into();
        /// The Python module or class that defines the tools. Default: required. Range: `pkg.mod` or `pkg.mod.Class`.
        adapter: String = String::new();
        /// Number of concurrent calls per worker. Must be 1 if `concurrency` is `process`.
        slots: u32 = 1, 1..=SLOTS_MAX.into();
        /// The Python interpreter. Default: `$SNAKEPIT_PYTHON`, or python3. Range: a path or a name in `PATH`.
        python: String = default_python();
        /// Virtual environment for the workers. Its interpreter overrides `python`, and its executables come first in
        /// `PATH`. Range: a path.
        venv: String = String::new();
        /// Custom command that starts each worker. If empty, `PYTHON -m snakepit.worker` is used.
        command: Vec<String> = Vec::new();
        /// Working directory of the workers, and the first place searched for the adapter. If empty, the node's is used.
        /// Range: a path.
        cwd: String = String::new();
        /// Extra environment variables. Workers also inherit the node's environment, except for `SNAKEPIT_*` variables. See
        /// docs/operations/pools.md#environment-variables.
        env: BTreeMap<String, String> = BTreeMap::new();
        /// A file on each node with secrets as `NAME=value` lines, which is read whenever a worker starts. See
        /// docs/operations/pools.md#secrets. Range: a path.
        env_file: String = String::new();
        /// Expand `${NAME}` and `${NAME:-default}` in the values of `env_file`, except in single quotes.
        env_file_expand: bool = false;
        /// Concurrency model of each worker. See docs/operations/pools.md#concurrency. Default: `"process"`, or `"thread"` with
        /// more than one slot.
        concurrency: Concurrency = Concurrency::default();
        /// How often the adapter class is instantiated.
        instance: Instance = Instance::default();
        /// Check and serialize each result by its tool's return annotation. See
        /// docs/reference/values.md#typed-results. Default: `true`, unless the pool is in a settings file or
        /// was created before 0.11.0; then `false`.
        typed_results: bool = false;
        /// How worker processes start.
        start: Start = Start::default();
        /// Import the adapter once, before forking workers. This saves startup time and memory, but does not work with
        /// adapters that start threads on import.
        preload: bool = false;
        /// How long a worker has to reconnect after losing its connection to the node.
        reconnect_ms: u64 = 5_000, 0..=DAY_MS;
        /// Interval between worker heartbeats.
        heartbeat_interval_ms: u64 = 2_000, 10..=DAY_MS;
        /// Maximum number of calls sent to a worker per slot, including running ones. Only calls to fast tools queue at a
        /// worker; the rest wait for the first free worker. Range: 1 to 65536 / `pool.slots`.
        credits_per_slot: u32 = 32;
        /// Number of chunks that a stream may send ahead of a slow reader before backpressure applies.
        chunk_credits: u32 = 64, 1..=CREDITS_MAX.into();
        /// Maximum size of a message between the node and a worker.
        message_bytes_max: usize = 64 << 20, 64 << 10..=MESSAGE_BYTES_MAX as u64;
    }
    node {
        /// Number of workers per node. Default: the number of cores.
        size: usize = std::thread::available_parallelism().map_or(1, NonZeroUsize::get), 0..=1_024;
        /// The user whose containers serve this pool, which makes it a fleet: nodes start no workers for it. Not allowed in a
        /// node's settings file. See docs/guides/capacity.md. Range: a user name.
        served_by: String = String::new();
        /// Pool labels, for information only. Range: 64 strings.
        labels: BTreeMap<String, String> = BTreeMap::new();
        /// Labels that a node must have to run this pool. Each is an exact value, `*` for any value, or `>=N`. Range: 64
        /// strings.
        placement: BTreeMap<String, String> = BTreeMap::new();
        /// Which worker runs a session's calls. See docs/operations/pools.md#session-affinity.
        affinity: AffinitySetting = AffinitySetting::default();
        /// What the event log records about each call. See docs/operations/pools.md#call-recording.
        journal: Journal = Journal::default();
        /// Has no effect, because every deploy protects open jobs. Stored releases and pools contain it. See
        /// docs/guides/deploy.md#open-jobs.
        protect_jobs: bool = false;
        /// Has no effect, like `protect_jobs`.
        protect_jobs_strict: bool = false;
        /// Tools that run as jobs at fixed times, each as `NAME = { tool = "…", cron = "…" }`. Not allowed in a node's
        /// settings file. See docs/guides/schedules.md. Range: 100 schedules.
        schedules: Schedules = Schedules::new();
        /// Maximum number of retries for an idempotent call that was lost, for example in a worker crash.
        retries_max: u32 = 2, 0..=100;
        /// Delay before the first retry. Retries use exponential backoff: the delay doubles each time, minus up to 25% of
        /// jitter.
        retry_backoff_ms: u64 = 100, 1..=DAY_MS;
        /// Maximum delay before a retry. Range: `pool.retry_backoff_ms` to 86400000.
        retry_backoff_max_ms: u64 = 30_000;
        /// Number of consecutive lost or timed-out calls to a tool that opens its circuit breaker; 0 disables the breaker.
        /// See docs/operations/pools.md#circuit-breaker.
        breaker_failures: u32 = 5, 0..=10_000;
        /// How long an open circuit breaker rejects calls to the tool.
        breaker_reset_ms: u64 = 30_000, 1..=DAY_MS;
        /// Number of trial calls allowed while the circuit breaker is half-open.
        breaker_trials: u32 = 1, 1..=1_000;
        /// Number of crashes within `taint_ms` that mark a worker's place (its index in the pool) as tainted; 0 disables
        /// tainting. See docs/operations/pools.md#tainted-workers.
        taint_crashes: u32 = 3, 0..=1_000;
        /// How long a place stays tainted after its last crash.
        taint_ms: u64 = 60_000, 1..=DAY_MS;
        /// Replace a worker at this age, plus up to 10% of jitter; 0 disables this.
        recycle_age_ms: u64 = 0, 0..=365 * DAY_MS;
        /// Replace a worker after this many calls; 0 disables this. Range: 0 to 18446744073709551615.
        recycle_calls: u64 = 0;
        /// Replace a worker when its resident memory (RSS) reaches this size; 0 disables this.
        recycle_rss_bytes: u64 = 0, 0..=1 << 50;
        /// Number of slots per node reserved for direct calls, so that jobs cannot starve them. Jobs can always use at least
        /// one slot. Setting it turns off the limits on backlogs. In a fleet, the default is 0. See
        /// docs/operations/pools.md#backlogs.
        slots_for_calls: Defaulted<1> = Defaulted::default(), 0..=1_000_000;
        /// Maximum number of queued calls.
        queue_max: usize = 1_000, 0..=1_000_000;
        /// Maximum total size of the queued calls on each node; 0 disables this limit.
        queue_bytes_max: u64 = 0, 0..=1 << 50;
        /// How long a call may wait in the queue for a worker.
        queue_timeout_ms: u64 = 10_000, 1..=DAY_MS;
        /// Default timeout for calls without a deadline, including time spent in the queue.
        call_timeout_ms: u64 = 300_000, 1..=DAY_MS;
        /// Grace period for a tool to stop after its call is cancelled. If it keeps running, its worker is replaced, and
        /// killed once its other calls have finished. Default: `30000`, unless the pool sets `cancel_yield_ms`, is in a
        /// settings file or was created before 0.11.0; then `500`.
        cancel_grace_ms: CancelGrace = CancelGrace::default(), 0..=DAY_MS;
        /// Grace period for a cancelled stream to reach its next `yield`, in a pool without `cancel_grace_ms`.
        cancel_yield_ms: u64 = 30_000, 0..=DAY_MS;
        /// Maximum number of workers starting at the same time.
        start_batch: usize = 4, 1..=1_024;
        /// Timeout for worker startup, including importing the adapter. A worker that exceeds it is stopped, so allow plenty
        /// of time for your largest model to load.
        start_timeout_ms: u64 = 600_000, 1..=DAY_MS;
        /// How long running calls and jobs have to finish when their node shuts down, and a draining worker has to exit
        /// after finishing its calls. See docs/operations/operating.md#stop-a-node. Default: `300000`, unless the pool is in
        /// a settings file or was created before 0.11.0; then 5 s to finish and 6 s to exit.
        drain_timeout_ms: DrainTimeout = DrainTimeout::default(), 0..=DAY_MS;
        /// Delay before the first restart after a crash or failed start. It doubles each time (exponential backoff).
        backoff_min_ms: u64 = 200, 1..=DAY_MS;
        /// Maximum delay before a restart. The backoff resets once a worker has run for this long. Range:
        /// `pool.backoff_min_ms` to 86400000.
        backoff_max_ms: u64 = 10_000;
        /// Number of missed heartbeats before an idle worker is replaced. A busy worker may miss 12 times as many.
        heartbeat_misses_max: u32 = 5, 1..=1_000;
    }
}

fn default_python() -> String {
    std::env::var("SNAKEPIT_PYTHON")
        .ok()
        .filter(|path| !path.is_empty())
        .unwrap_or_else(|| "python3".into())
}

impl PoolSettings {
    /// All problems. Each names the field, its limits and the remedy. Empty if the settings are valid.
    pub fn validate(&self) -> Vec<String> {
        let mut problems = self.range_problems();
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=64).contains(&self.name.len()) || !self.name.bytes().all(is_name_byte) {
            problems.push(format!(
                "name: {:?} is not a valid pool name; use 1 to 64 letters, digits, `-` and `_`",
                self.name
            ));
        }
        if !self.is_fleet() && self.adapter.split('.').any(str::is_empty) {
            problems.push(format!(
                "adapter: {:?} is not a dotted path; use `pkg.mod` or `pkg.mod.Class`",
                self.adapter
            ));
        }
        if self.python.is_empty() {
            problems.push(
                "python: is empty; use the path of an interpreter, or set SNAKEPIT_PYTHON".into(),
            );
        }
        // The ranges of these settings depend on other settings.
        let credits_max = u64::from(CREDITS_MAX / self.slots.clamp(1, SLOTS_MAX));
        let retry_backoffs = self.retry_backoff_ms..=DAY_MS;
        let backoffs = self.backoff_min_ms..=DAY_MS;
        problems.extend(out_of_range(
            "credits_per_slot",
            self.credits_per_slot,
            1..=credits_max,
        ));
        problems.extend(out_of_range(
            "retry_backoff_max_ms",
            self.retry_backoff_max_ms,
            retry_backoffs,
        ));
        problems.extend(out_of_range(
            "backoff_max_ms",
            self.backoff_max_ms,
            backoffs,
        ));
        if self.concurrency == Concurrency::Process && self.slots != 1 {
            problems.push(format!(
                "slots: {} calls cannot run concurrently with concurrency process; raise size, or set concurrency to \
                 thread or asyncio",
                self.slots
            ));
        }
        if self.command.iter().any(String::is_empty) {
            problems.push("command: one of its arguments is empty; remove it".into());
        }
        if self.preload && !self.forks() {
            problems.push(
                "preload: works only with forked workers; set start to fork and remove command"
                    .into(),
            );
        }
        problems.extend(label_problems("labels", &self.labels));
        problems.extend(placement_problems(&self.placement));
        problems.extend(snakepit_schedule::problems(&self.schedules));
        if !self.schedules.is_empty() && self.affinity.is_strict() {
            problems.push(
                "schedules: a pool with strict affinity cannot run jobs; set affinity to hint"
                    .into(),
            );
        }
        for (name, value) in &self.env {
            if RESERVED.contains(&name.as_str()) {
                problems.push(format!("env: {name} is set by the node; remove it"));
            } else if name.is_empty() || name.contains(['=', '\0']) {
                problems.push(format!(
                    "env: {name:?} is not a valid variable name; correct or remove it"
                ));
            } else if value.contains('\0') {
                problems.push(format!(
                    "env: the value of {name} contains a NUL byte; remove it"
                ));
            }
        }
        problems
    }

    /// Whether the containers of the user `served_by` are its workers.
    pub fn is_fleet(&self) -> bool {
        !self.served_by.is_empty()
    }

    /// How many slots on each node jobs leave to direct calls. A fleet's workers are spread over the nodes, so a default
    /// reserve would idle a large part of a small fleet.
    pub fn reserved_slots(&self) -> u64 {
        match self.is_fleet() {
            true => self.slots_for_calls.0.unwrap_or(0),
            false => self.slots_for_calls.into(),
        }
    }

    /// The settings of a pool whose workers are external, and so decide their own slots.
    pub(crate) fn for_external_workers(self) -> Self {
        Self {
            size: 0,
            slots: SLOTS_MAX,
            concurrency: Concurrency::Thread,
            credits_per_slot: 2,
            ..self
        }
    }

    /// Use threads if there are several slots. Call this if the user has not set `concurrency`.
    pub fn infer_concurrency(&mut self) {
        if self.slots > 1 {
            self.concurrency = Concurrency::Thread;
        }
    }

    /// The Python interpreter of the workers.
    pub fn interpreter(&self) -> String {
        if self.venv.is_empty() {
            self.python.clone()
        } else {
            format!("{}/bin/python", self.venv.trim_end_matches('/'))
        }
    }

    /// Whether a node with this many slots keeps a reserve and a congestion window.
    pub fn limits_backlogs(&self, slots: u32) -> bool {
        self.slots_for_calls.0.is_none() && slots >= snakepit_proto::capacity::BACKLOG_RESERVE_RATIO
    }

    /// Whether workers are forked.
    pub(crate) fn forks(&self) -> bool {
        self.start == Start::Fork && self.command.is_empty()
    }

    /// Maximum number of unanswered calls of one worker.
    pub(crate) fn credits(&self) -> u32 {
        self.slots
            .saturating_mul(self.credits_per_slot)
            .min(CREDITS_MAX)
    }

    /// The largest call that fits into a message.
    pub(crate) fn call_bytes_max(&self) -> usize {
        self.message_bytes_max - MESSAGE_OVERHEAD_BYTES
    }

    /// Whether a cancelled call gets time until its next `yield`.
    fn waits_for_yield(&self, is_stream: bool) -> bool {
        is_stream && self.cancel_grace_ms.0.is_none()
    }

    /// How long a tool may continue after its call was cancelled.
    pub(crate) fn cancel_grace(&self, is_stream: bool) -> Duration {
        Duration::from_millis(match self.waits_for_yield(is_stream) {
            true => self.cancel_yield_ms,
            false => self.cancel_grace_ms.into(),
        })
    }

    pub(crate) fn heartbeat_interval(&self) -> Duration {
        Duration::from_millis(self.heartbeat_interval_ms)
    }

    /// Number of heartbeats in a row that a worker may miss before it is replaced.
    pub(crate) fn misses_max(&self, busy: bool) -> u32 {
        if busy {
            self.heartbeat_misses_max * BUSY_HEARTBEAT_FACTOR
        } else {
            self.heartbeat_misses_max
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_lack_only_an_adapter() {
        let problems = PoolSettings::default().validate();
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(problems[0].starts_with("adapter:"));
    }

    #[test]
    fn each_problem_names_its_field() {
        let settings = PoolSettings {
            name: "a b".into(),
            adapter: "x..y".into(),
            slots: 0,
            backoff_min_ms: 10,
            backoff_max_ms: 5,
            env: BTreeMap::from([("SNAKEPIT_NODE_PID".into(), "1".into())]),
            ..Default::default()
        };
        let fields: Vec<_> = settings
            .validate()
            .iter()
            .map(|text| text.split(':').next().unwrap().to_owned())
            .collect();
        assert_eq!(
            fields,
            ["slots", "name", "adapter", "backoff_max_ms", "slots", "env"]
        );
    }

    #[test]
    fn only_settings_of_workers_need_new_workers() {
        let settings = PoolSettings::default();
        let node_setting = PoolSettings {
            queue_max: 1,
            ..settings.clone()
        };
        let worker_setting = PoolSettings {
            cwd: "/".into(),
            ..settings.clone()
        };
        assert!(!node_setting.needs_new_workers(&settings));
        assert!(worker_setting.needs_new_workers(&settings));
    }

    #[test]
    fn streams_have_their_own_grace_unless_one_is_set_for_all_calls() {
        for (text, call_ms, stream_ms) in [
            ("", 500, 30_000),
            ("cancel_yield_ms = 9", 500, 9),
            ("cancel_grace_ms = 500", 500, 500),
            ("cancel_grace_ms = 7\ncancel_yield_ms = 9", 7, 7),
        ] {
            let settings: PoolSettings = toml::from_str(text).unwrap();
            let grace_ms = |is_stream| settings.cancel_grace(is_stream).as_millis();
            assert_eq!((grace_ms(false), grace_ms(true)), (call_ms, stream_ms));
        }
        let shown = serde_json::to_value(PoolSettings::default()).unwrap();
        assert_eq!(shown["cancel_grace_ms"], 500);
    }

    #[test]
    fn only_an_explicit_drain_timeout_applies_when_the_node_stops() {
        for (text, ms) in [("", 5_000), ("drain_timeout_ms = 6000", 6_000)] {
            let settings: PoolSettings = toml::from_str(text).unwrap();
            assert_eq!(settings.drain_timeout_ms.at_stop().as_millis(), ms);
            assert_eq!(u64::from(settings.drain_timeout_ms), 6_000);
        }
    }

    #[test]
    fn unknown_fields_are_refused() {
        let text = "adapter = \"a.b\"\nsizes = 3";
        assert!(
            toml::from_str::<PoolSettings>(text)
                .unwrap_err()
                .to_string()
                .contains("sizes")
        );
    }
}
