//! What workflows and chat turns cost a node, in reads and written keys of RocksDB.

use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use rocksdb::{DB, Options};
use snakepit_machine::{Body, Command, JobRows as _, StartJob, StartNewJob, SubmitJob, attempt_id};
use snakepit_storage::{DataDir, StateStorage as _, StateStore};
use tempfile::TempDir;

use crate::suite::jobs::{NOW_MS, append_journal, entry_with, finish, job, submit};
use crate::suite::{command, create, extend_list};

struct Node {
    state: StateStore,
    dir: TempDir,
}

impl Node {
    /// RocksDB doesn't count reads of an empty column, so the node has already run both kinds of job.
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let state = StateStore::open(dir.path()).unwrap();
        let node = Self { state, dir };
        node.apply(vec![command("", create("s", 60_000))]);
        node.run_workflow("first-workflow", 1);
        node.run_turn("first-turn");
        node
    }

    fn apply(&self, commands: Vec<Command>) {
        let last = self.state.head().applied;
        let entry = entry_with(last.map_or(1, |id| id.index + 1), NOW_MS, commands);
        for outcome in self.state.apply(vec![entry]).unwrap().concat() {
            outcome.unwrap();
        }
    }

    /// Each append but the first and the last has the end of a step and the start of the next.
    fn run_workflow(&self, name: &str, steps: u32) {
        self.apply(submit_and_start("s", job(name)));
        let call_id = attempt_id(1, name);
        let append = |length, phases: &[&str]| {
            self.state.rows().job_of_call(&call_id).unwrap().unwrap();
            self.apply(vec![append_journal("s", &call_id, length, phases)]);
        };
        append(0, &["start"]);
        (1..steps).for_each(|step| append(2 * step - 1, &["end", "start"]));
        append(2 * steps - 1, &["end"]);
        self.apply(vec![finish("s", &call_id, "ok", Vec::new())]);
        self.state.rows().job("s", name).unwrap().unwrap();
    }

    fn run_turn(&self, name: &str) {
        let turn = SubmitJob {
            serial: true,
            ..job(name)
        };
        self.apply(submit_and_start("s", turn));
        let changes = vec![extend_list(&self.state.rows(), "s", "chat")];
        self.apply(vec![finish("s", &attempt_id(1, name), "ok", changes)]);
        self.state.rows().job("s", name).unwrap().unwrap();
    }

    /// Each key that is written or deleted gets the next sequence number.
    fn written_keys(&self) -> u64 {
        let generations = std::fs::read_dir(DataDir::new(self.dir.path()).state()).unwrap();
        let mut paths = generations.map(|entry| entry.unwrap().path());
        let path = paths.find(|path| path.is_dir()).unwrap();
        let options = Options::default();
        let columns = DB::list_cf(&options, &path).unwrap();
        let db = DB::open_cf_for_read_only(&options, &path, columns, false).unwrap();
        db.latest_sequence_number()
    }

    /// The numbers of lookups and seeks, and of written keys.
    fn cost(&self, work: impl FnOnce()) -> (u64, u64) {
        let keys_before = self.written_keys();
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut perf = PerfContext::default();
        perf.reset();
        work();
        let reads = perf.metric(PerfMetric::GetFromMemtableCount)
            + perf.metric(PerfMetric::SeekOnMemtableCount);
        set_perf_stats(PerfStatsLevel::Disable);
        (reads, self.written_keys() - keys_before)
    }
}

fn submit_and_start(session: &str, job: SubmitJob) -> Vec<Command> {
    let start = Body::StartNewJob(StartNewJob {
        start: StartJob {
            session_id: session.into(),
            name: job.name.clone(),
            call_id: attempt_id(1, &job.name),
            pool: "p".into(),
            ..StartJob::default()
        },
        key: job.key.clone(),
        rate: None,
    });
    let request_id = job.name.clone();
    vec![
        command(&request_id, submit(session, vec![job])),
        command("", start),
    ]
}

/// Each command is applied alone here. Under load, commands share the four keys that every apply writes.
#[test]
fn a_workflow_reads_little_and_its_steps_read_nothing() {
    let node = Node::new();
    let (reads, keys) = node.cost(|| node.run_workflow("short", 1));
    let (long_reads, long_keys) = node.cost(|| node.run_workflow("long", 11));
    assert!(reads <= 7 && keys <= 63, "{reads} reads, {keys} keys");
    assert_eq!(long_reads, reads);
    // A few of these are nodes of the Merkle tree.
    let steps_keys = long_keys - keys;
    assert!(steps_keys <= 105, "ten steps write {steps_keys} keys");
}

#[test]
fn a_chat_turn_reads_little() {
    let node = Node::new();
    let (reads, keys) = node.cost(|| node.run_turn("turn"));
    assert!(reads <= 8 && keys <= 50, "{reads} reads, {keys} keys");
}
