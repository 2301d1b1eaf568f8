//! The local job index and the bound of the expiry sweep: they give the answers of a scan, and read little else.
//!
//! `SNAKEPIT_SEED` sets the first seed, and `SNAKEPIT_ROUNDS` the number of seeds.

use std::cmp::Reverse;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rocksdb::{DB, IteratorMode, Options, PerfContext, PerfMetric, PerfStatsLevel};
use snakepit_machine::{Body, JobRow, JobRows as _, JobState, Replace, SubmitJob};
use snakepit_storage::codec::keys::RowColumn;
use snakepit_storage::state_store::{JobGroup, JobTime};
use snakepit_storage::{DataDir, StateStorage as _, StateStore};
use tempfile::TempDir;

use crate::suite::jobs::{
    NOW_MS, accept, at_latest_version, cancel, delayed, end, job, start, submit,
};
use crate::suite::{create, delete, touch};

const SESSIONS: [&str; 3] = ["s", "ss", "t"];
const NAMES: [&str; 4] = ["a", "aa", "b", "é"];
const TOOLS: [&str; 2] = ["train", "score"];
/// After this time, ended jobs begin a new epoch.
const EPOCH_MS: u64 = 8 * 24 * 3_600_000;
const TTL_MS: u64 = 3 * EPOCH_MS;
const FIRST: (&str, u64, &str) = ("", 0, "");

/// A job with its epoch.
type Listed = (u64, Arc<JobRow>);
type Records = Vec<(Box<[u8]>, Box<[u8]>)>;

fn collect(jobs: io::Result<impl Iterator<Item = io::Result<Listed>>>) -> Vec<Listed> {
    jobs.unwrap().map(Result::unwrap).collect()
}

fn scan(state: &StateStore, groups: &[JobGroup]) -> Vec<Listed> {
    let mut jobs = state.with_view(|view| {
        let open = view
            .open_jobs(None, None)
            .unwrap()
            .map(|job| (0, job.unwrap()));
        Vec::from_iter(open.chain(collect(view.ended_jobs(None, None))))
    });
    jobs.retain(|(_, job)| match groups {
        [JobGroup::Cron] => job.state().is_open() && !job.cron.is_empty(),
        _ => groups.contains(&JobGroup::of(job.state())),
    });
    jobs
}

/// Compare the index with a scan. Returns false if there is no index yet.
fn compare(state: &StateStore) -> bool {
    let single = [JobGroup::OPEN, JobGroup::ENDED, &[JobGroup::Cron]].concat();
    state.with_view(|view| {
        let Some(index) = view.job_index().unwrap() else {
            return false;
        };
        let lists = single.chunks(1).chain([JobGroup::OPEN, JobGroup::ENDED]);
        let tools = [None, Some(TOOLS[0])];
        for (groups, tool) in lists.flat_map(|groups| tools.map(|tool| (groups, tool))) {
            let index = tool.map_or(index, |tool| index.of_tool(tool));
            let mut jobs = scan(state, groups);
            jobs.retain(|(_, job)| tool.is_none_or(|tool| job.tool == tool));
            assert_eq!(collect(index.by_id(groups, None, FIRST)), jobs);
            for (number, (epoch, job)) in jobs.iter().enumerate() {
                let (after, mut rest) = (
                    (&*job.session_id, *epoch, &*job.name),
                    jobs[number + 1..].to_vec(),
                );
                assert_eq!(collect(index.by_id(groups, None, after)), rest);
                rest.retain(|(_, job)| job.session_id == "ss");
                assert_eq!(collect(index.by_id(groups, Some("ss"), after)), rest);
            }
            jobs.sort_by_key(|(_, job)| Reverse(JobTime::of(job)));
            let newest = |times| collect(index.newest(groups, times));
            assert_eq!(newest(JobTime::start_of(0)..JobTime::MAX), jobs);
            for (number, (_, job)) in jobs.iter().enumerate() {
                assert_eq!(newest(JobTime::of(job)..JobTime::MAX), jobs[..=number]);
                assert_eq!(
                    newest(JobTime::start_of(0)..JobTime::of(job)),
                    jobs[number + 1..]
                );
            }
        }
        true
    })
}

/// The index must be right or absent now, and right after its upkeep.
pub fn assert_index_recovers(state: &StateStore) {
    compare(state);
    while state.maintain_job_index(3).unwrap() {}
    assert!(compare(state));
}

fn new_state() -> (StateStore, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (StateStore::open(dir.path()).unwrap(), dir)
}

/// Return the stored index of a closed state, and optionally replace it.
fn swap_index(data: &Path, new: Option<Records>) -> Records {
    let paths = std::fs::read_dir(DataDir::new(data).state())
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let (path, options) = (
        paths.filter(|path| path.is_dir()).max().unwrap(),
        Options::default(),
    );
    let db = DB::open_cf(&options, &path, DB::list_cf(&options, &path).unwrap()).unwrap();
    let old: Records = db
        .iterator(IteratorMode::Start)
        .map(Result::unwrap)
        .collect();
    if let Some(new) = new {
        old.iter().for_each(|(key, _)| db.delete(key).unwrap());
        new.iter()
            .for_each(|(key, value)| db.put(key, value).unwrap());
    }
    old
}

fn cron(name: &str) -> SubmitJob {
    SubmitJob {
        cron: "* * * * *".into(),
        start_ms: NOW_MS,
        ..job(name)
    }
}

fn random_commands(state: &StateStore, random: &mut StdRng) -> Vec<Body> {
    let (id, name) = (
        *SESSIONS.choose(random).unwrap(),
        *NAMES.choose(random).unwrap(),
    );
    let new = [job(name), job(name), delayed(name, 5_000), cron(name)];
    let new = SubmitJob {
        replace: Replace::Always,
        tool: TOOLS.choose(random).unwrap().to_string(),
        ..new.choose(random).unwrap().clone()
    };
    let open = state.rows().open_job(id, name).unwrap();
    match (random.random_range(0..16), open) {
        (0, _) => vec![cancel(id, &NAMES), delete(id)],
        (1, _) => vec![cancel(id, &NAMES), touch(id)],
        (2, _) => vec![submit(id, vec![new]), cancel(id, &[name])],
        (4.., Some(job)) if job.state() == JobState::Ready => {
            let next_ms = if job.cron.is_empty() {
                0
            } else {
                state.time_ms() + 60_000
            };
            start(state, id, name, next_ms);
            Vec::new()
        }
        (4.., Some(job)) if job.state() == JobState::Running => {
            vec![end(
                id,
                job.attempt_id().unwrap(),
                ["ok", "raised"].choose(random).unwrap(),
            )]
        }
        _ => vec![
            create(id, random.random_range(1..TTL_MS)),
            submit(id, vec![new]),
        ],
    }
}

/// Apply random entries, with a little upkeep in between. Some commands are rejected.
fn work(state: &StateStore, random: &mut StdRng) {
    for _ in 0..random.random_range(1..50) {
        let bodies = (0..3)
            .flat_map(|_| random_commands(state, random))
            .collect();
        let pause_ms = [0, 0, 1, 1_000, EPOCH_MS].choose(random).unwrap();
        let index = state.applied().unwrap().last.map_or(1, |id| id.index + 1);
        let entries = vec![at_latest_version(
            index,
            state.time_ms().max(NOW_MS) + pause_ms,
            bodies,
        )];
        if state.try_apply(&entries).unwrap().is_none() {
            state.apply(entries).unwrap();
        }
        if random.random_bool(0.5) {
            state.maintain_job_index(random.random_range(1..4)).unwrap();
        }
        compare(state);
        compare_deadlines(state, state.time_ms() + random.random_range(0..TTL_MS));
    }
}

fn compare_deadlines(state: &StateStore, now_ms: u64) {
    let due: Vec<_> = state.with_view(|view| {
        let rows = view.row_bytes().map(Result::unwrap);
        rows.filter(|row| {
            row.column == RowColumn::Deadlines && row.key[..8] <= now_ms.to_be_bytes()[..]
        })
        .map(|row| String::from_utf8(row.key[8..].to_vec()).unwrap())
        .collect()
    });
    assert_eq!(state.due(now_ms, SESSIONS.len()).unwrap().0, due);
}

pub fn stage_snapshot(source: &StateStore, target: &StateStore) -> std::path::PathBuf {
    let snapshot = source.build_snapshot().unwrap();
    let staged = target.staging(&snapshot.id).unwrap();
    for file in std::fs::read_dir(&snapshot.path)
        .unwrap()
        .map(Result::unwrap)
    {
        std::fs::copy(file.path(), staged.join(file.file_name())).unwrap();
    }
    staged
}

/// Put a state through one of the operations that replace or bypass its index.
fn disturb(
    (state, dir): (StateStore, TempDir),
    operation: &str,
    random: &mut StdRng,
) -> (StateStore, TempDir) {
    if ["snapshot", "heal", "restore"].contains(&operation) {
        let (target, target_dir) = new_state();
        match operation {
            "snapshot" => {
                _ = target
                    .install_snapshot(&stage_snapshot(&state, &target))
                    .unwrap()
            }
            "heal" => {
                work(&target, random);
                target.replace(&stage_snapshot(&state, &target)).unwrap();
            }
            _ => {
                for events in state.events(1, usize::MAX, usize::MAX).unwrap().chunks(37) {
                    target.load(events.to_vec()).unwrap();
                }
            }
        }
        drop(state);
        return (target, target_dir);
    }
    drop(state);
    match operation {
        "upgrade" => _ = swap_index(dir.path(), Some(Vec::new())),
        // An older release changes the rows, and leaves the index as it was.
        "downgrade" => {
            let old = swap_index(dir.path(), None);
            work(&StateStore::open(dir.path()).unwrap(), random);
            swap_index(dir.path(), Some(old));
        }
        _ => {}
    }
    (StateStore::open(dir.path()).unwrap(), dir)
}

#[test]
fn the_index_equals_a_scan_whatever_happens_to_the_node() {
    let setting =
        |name, default: u64| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let first = setting("SNAKEPIT_SEED", 1);
    for seed in first..first + setting("SNAKEPIT_ROUNDS", 2) {
        println!("SNAKEPIT_SEED={seed}");
        let random = &mut StdRng::seed_from_u64(seed);
        let mut node = new_state();
        work(&node.0, random);
        assert!(compare(&node.0), "a new state needs no rebuild");
        let operations = [
            "upgrade",
            "downgrade",
            "restart",
            "snapshot",
            "heal",
            "restore",
        ];
        for operation in operations.sample(random, operations.len()) {
            node = disturb(node, operation, random);
            compare(&node.0);
            work(&node.0, random);
        }
        let (state, dir) = node;
        assert_index_recovers(&state);
        let groups = [JobGroup::OPEN, JobGroup::ENDED, &[JobGroup::Cron]];
        let entries: usize = groups.iter().map(|groups| scan(&state, groups).len()).sum();
        drop(state);
        // Only the mark and four keys for each entry are left.
        assert_eq!(swap_index(dir.path(), None).len(), 1 + 4 * entries);
    }
}

/// The keys that RocksDB looks up or steps over, including tombstones. They must all be in memory.
fn count_reads(read: impl FnOnce()) -> u64 {
    rocksdb::perf::set_perf_stats(PerfStatsLevel::EnableCount);
    let mut counters = PerfContext::default();
    counters.reset();
    read();
    let metrics = [
        PerfMetric::GetFromMemtableCount,
        PerfMetric::SeekOnMemtableCount,
        PerfMetric::NextOnMemtableCount,
    ];
    metrics
        .into_iter()
        .map(|metric| counters.metric(metric))
        .sum()
}

#[test]
fn ten_times_as_many_other_jobs_cost_at_most_twice_the_reads() {
    let [few, many] = [20, 200].map(|orders| {
        let (state, _dir) = new_state();
        for id in (0..orders).map(|number| format!("order-{number:03}")) {
            let jobs = submit(&id, vec![delayed("sleeps", 5_000), delayed("done", 5_000)]);
            accept(
                &state,
                vec![create(&id, TTL_MS), jobs, cancel(&id, &["done"])],
            );
        }
        let rare = ["rare-open", "rare-ended"].map(|name| SubmitJob {
            tool: "rare".into(),
            ..delayed(name, 5_000)
        });
        accept(
            &state,
            vec![
                create("y", TTL_MS),
                submit("y", rare.into()),
                cancel("y", &["rare-ended"]),
                create("z", TTL_MS),
                submit("z", vec![job("fails"), cron("cron")]),
            ],
        );
        let call_id = start(&state, "z", "fails", 0);
        accept(&state, vec![end("z", &call_id, "raised")]);
        count_reads(|| {
            state.with_view(|view| {
                let index = view.job_index().unwrap().unwrap();
                for (group, all, name) in [
                    (JobGroup::Failed, JobGroup::ENDED, "fails"),
                    (JobGroup::Cron, JobGroup::OPEN, "cron"),
                ] {
                    let jobs = collect(index.by_id(&[group], None, FIRST));
                    assert_eq!((jobs.len(), &*jobs[0].1.name), (1, name));
                    let mut newest = index
                        .newest(all, JobTime::start_of(0)..JobTime::MAX)
                        .unwrap();
                    assert_eq!(newest.next().unwrap().unwrap(), jobs[0]);
                    let (rare, times) = (index.of_tool("rare"), JobTime::start_of(0)..JobTime::MAX);
                    assert_eq!(collect(rare.by_id(all, None, FIRST)).len(), 1);
                    assert_eq!(collect(rare.newest(all, times)).len(), 1);
                }
            })
        })
    });
    assert!(few > 0 && many <= 2 * few, "{few} and {many} reads");
}

#[test]
fn sweeps_step_over_a_deleted_deadline_only_once() {
    let (state, _dir) = new_state();
    for number in 0..200 {
        // Half of the deleted deadlines are still in the future.
        let (id, ttl_ms) = (format!("s{number}"), [1_000, TTL_MS][number % 2]);
        accept(&state, vec![create(&id, ttl_ms)]);
        accept(&state, vec![delete(&id)]);
    }
    let sweep = |now_ms| count_reads(|| assert!(state.due(now_ms, 9).unwrap().0.is_empty()));
    assert!(sweep(NOW_MS + 60_000) >= 100);
    assert!(sweep(NOW_MS + 60_200) < 10);
}
