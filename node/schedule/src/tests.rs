//! Each rule of a schedule, on the real state machine. Time starts at midnight on 1 January 2027, UTC.

use serde_json::json;
use snakepit_machine::prepare::{Time, prepare};
use snakepit_machine::*;

use crate::session::{self, Cursor};
use crate::{DEV_LABEL, Planned, Schedule, Tick, current_tool, overdue, plan, problems};

const START_MS: u64 = 1_798_761_600_000;
const SESSION: &str = "schedules:shop";
const HOURLY: (&str, &str, &str) = ("a", "pay", "0 * * * *");
const NONE: [&str; 0] = [];
const DAY_MINUTES: u64 = 24 * 60;

#[derive(Clone, Default)]
struct Cluster {
    rows: MemoryRows,
    limits: Limits,
    minutes: u64,
    index: u64,
    submitted: Vec<stored::JobSubmitted>,
    /// What the leader would have logged.
    dropped: Vec<String>,
}

impl Cluster {
    fn with(schedules: &[(&str, &str, &str)]) -> Self {
        let mut cluster = Self::default();
        cluster.deploy(schedules);
        assert_eq!(cluster.after(0), NONE);
        cluster
    }

    fn now_ms(&self) -> u64 {
        START_MS + self.minutes * 60_000
    }

    fn propose(&mut self, body: Body) -> Outcome {
        let origin = Origin::default();
        let mut command = Command { origin, body };
        prepare(&self.rows, &self.limits, &mut command, Time::Any).unwrap();
        self.index += 1;
        let point = LogPoint {
            index: self.index,
            term: 1,
        };
        let stamp = Stamp {
            time_ms: self.now_ms(),
            version: *snakepit_machine::VERSIONS.start(),
            limits: &self.limits,
        };
        let stepped = step(&mut self.rows, point, stamp, &command).unwrap();
        for event in stepped.events {
            if let Payload::JobSubmitted(job) = event.payload {
                self.submitted.push(job);
            }
        }
        stepped.outcome
    }

    fn deploy(&mut self, schedules: &[(&str, &str, &str)]) {
        let entries = schedules
            .iter()
            .map(|(name, tool, cron)| (*name, json!({"tool": tool, "cron": cron})));
        self.put_pool(
            &json!({"schedules": serde_json::Value::from_iter(entries), "size": self.index}),
        );
    }

    fn put_pool(&mut self, definition: &serde_json::Value) {
        self.propose(session::create("shop", "first", self.limits.ttl_max_ms))
            .unwrap();
        let put = PutPool {
            name: "shop".into(),
            definition_json: definition.to_string(),
            expected_version: 0,
            create_only: false,
        };
        self.propose(Body::PutPool(put)).unwrap();
    }

    fn plan(&self) -> Vec<Planned> {
        let tick = Tick {
            now_ms: self.now_ms(),
            ttl_ms: self.limits.ttl_max_ms,
            seed: "later",
        };
        let pool = self.rows.pool("shop").unwrap().unwrap();
        let is_serial = |tool: &str| (tool != "unknown").then_some(tool == "serial");
        plan(&self.rows, &pool, tick, &is_serial, &|tool| tool == "old").unwrap()
    }

    /// Lets time pass, and then ticks until nothing changes. Returns the names of the new runs, without the first day's date.
    fn after(&mut self, minutes: u64) -> Vec<String> {
        self.minutes += minutes;
        let count = self.submitted.len();
        for _ in 0..4 {
            for Planned { body, dropped } in self.plan() {
                if self.propose(body).is_ok() {
                    let lines = dropped
                        .iter()
                        .map(|(name, times)| format!("{name}: {times}"));
                    self.dropped.extend(
                        lines.map(|line| line.replace("Fri 2027-01-01T", "").replace("+00:00", "")),
                    );
                }
            }
        }
        let runs = self.submitted[count..].iter();
        runs.map(|job| job.name.replace("20270101T", "")).collect()
    }

    fn fail_runs(&mut self) {
        let stopped = |job: &stored::JobSubmitted| StoppedJob {
            name: job.name.clone(),
            ..StoppedJob::default()
        };
        let stop = StopJobs {
            session_id: SESSION.into(),
            jobs: self.submitted.iter().map(stopped).collect(),
            outcome: StopOutcome::Failed,
            ..StopJobs::default()
        };
        self.propose(Body::StopJobs(stop)).unwrap();
    }

    /// Sets or deletes a variable, as a client.
    fn write(&mut self, name: &str, value: Option<Value>) {
        let set = |value| ChangeAction::Set {
            value: Ok(value),
            type_name: String::new(),
        };
        let change = VariableChange {
            name: name.into(),
            action: value.map_or(ChangeAction::Delete, set),
            rules_position: 0,
            written_at: String::new(),
        };
        let commit = Commit {
            session_id: SESSION.into(),
            changes: vec![change],
            ..Commit::default()
        };
        self.propose(Body::Commit(commit)).unwrap();
    }

    fn cursor(&self) -> Cursor {
        match &self
            .rows
            .variable_named(SESSION, "a.cursor")
            .unwrap()
            .unwrap()
            .value
        {
            Value::Map(text) => serde_json::from_str(text).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    /// For each schedule, in minutes.
    fn overdue(&self) -> Vec<u64> {
        let pool = self.rows.pool("shop").unwrap().unwrap();
        let all = overdue(&self.rows, &pool, self.now_ms()).unwrap();
        all.iter().map(|it| it.late_ms / 60_000).collect()
    }

    fn fill_session(&mut self) {
        let session = self.rows.session(SESSION).unwrap().unwrap();
        self.limits.variables_per_session_max = session.variables;
    }

    fn delete_session(&mut self) {
        self.propose(Body::DeleteSession(DeleteSession {
            session_id: SESSION.into(),
            force: true,
        }))
        .unwrap();
    }
}

#[test]
fn a_new_name_or_expression_counts_from_the_change_even_if_an_outage_follows() {
    let mut cluster = Cluster::default();
    cluster.deploy(&[HOURLY]);
    assert_eq!(cluster.after(70), ["a-0100"]);
    cluster.fail_runs();
    cluster.deploy(&[
        ("a", "pay", "5 * * * *"),
        ("b", "pay", "5 * * * *"),
        ("c", "pay", "15 * * * *"),
    ]);
    assert_eq!(cluster.after(10), ["c-0115"]);
    assert_eq!(
        cluster.after(45),
        ["a-0205", "b-0205"],
        "equal entries stay apart"
    );
    assert_ne!(cluster.submitted[2].key, cluster.submitted[3].key);
}

#[test]
fn a_deploy_neither_loses_nor_copies_a_run_of_the_same_expression() {
    let mut cluster = Cluster::with(&[HOURLY]);
    cluster.minutes = 61;
    cluster.deploy(&[("a", "renamed", " @hourly")]);
    assert_eq!(cluster.after(0), ["a-0100"]);
    assert_eq!(cluster.submitted[0].tool, "renamed");
    cluster.fail_runs();
    cluster.deploy(&[HOURLY]);
    assert_eq!(cluster.after(1), NONE);
    assert_eq!(cluster.plan(), []);
}

#[test]
fn missed_times_collapse_into_the_latest_one() {
    let mut cluster = Cluster::with(&[HOURLY]);
    assert_eq!(cluster.after(200), ["a-0300"]);
    assert_eq!(cluster.after(200), NONE, "the previous run is open");
    cluster.fail_runs();
    assert_eq!(cluster.after(0), ["a-0600"]);
}

#[test]
fn collapsed_times_are_reported_once_and_kept_for_a_day() {
    let mut cluster = Cluster::with(&[HOURLY]);
    assert_eq!(cluster.after(60), ["a-0100"]);
    assert_eq!(cluster.cursor().dropped, None);
    cluster.after(200);
    assert_eq!(cluster.overdue(), [140]);
    cluster.fail_runs();
    assert_eq!(cluster.after(0), ["a-0400"]);
    assert_eq!(cluster.overdue(), [0]);
    for hours in 1..=24 {
        cluster.fail_runs();
        cluster.after(60);
        assert_eq!(cluster.cursor().dropped.is_some(), hours < 24);
    }
    assert_eq!(
        cluster.dropped,
        ["a: the runs that were due from 02:00 to 03:00"]
    );
}

#[test]
fn a_change_keeps_the_run_that_was_waiting() {
    for cron in ["0,30 * * * *", "30 * * * *"] {
        let mut cluster = Cluster::with(&[HOURLY]);
        cluster.after(60);
        cluster.after(130);
        cluster.deploy(&[("a", "pay", "45 * * * *")]);
        assert_eq!(cluster.after(1), NONE);
        cluster.deploy(&[("a", "pay", cron)]);
        assert_eq!(cluster.after(20), NONE);
        assert_eq!(cluster.overdue(), [31]);
        for run in ["a-0300", "a-0330"] {
            cluster.fail_runs();
            assert_eq!(cluster.after(0), [run]);
        }
        assert_eq!(cluster.dropped, ["a: the run that was due on 02:00"]);
    }
}

#[test]
fn a_removal_reports_the_time_that_was_waiting() {
    let mut cluster = Cluster::with(&[HOURLY]);
    cluster.after(60);
    cluster.after(70);
    cluster.deploy(&[]);
    assert_eq!(cluster.after(0), NONE);
    assert_eq!(cluster.dropped, ["a: the run that was due on 02:00"]);
    assert_eq!(cluster.cursor().dropped, None);
}

#[test]
fn a_removal_reports_the_time_that_a_change_has_kept() {
    let mut cluster = Cluster::with(&[HOURLY]);
    cluster.after(60);
    cluster.after(70);
    cluster.deploy(&[("a", "pay", "45 * * * *")]);
    assert_eq!(cluster.after(1), NONE);
    cluster.deploy(&[]);
    assert_eq!(cluster.after(0), NONE);
    assert_eq!(cluster.dropped, ["a: the run that was due on 02:00"]);
}

#[test]
fn a_paused_schedule_is_not_overdue_and_drops_nothing() {
    let mut cluster = Cluster::with(&[HOURLY]);
    cluster.write("a.paused", Some(Value::String("no".into())));
    cluster.minutes = 200;
    assert_eq!(cluster.overdue(), [0]);
    assert_eq!(cluster.after(0), NONE);
    cluster.minutes = 400;
    cluster.deploy(&[("a", "pay", "@daily")]);
    assert_eq!(cluster.after(0), NONE);
    assert_eq!(cluster.dropped, NONE);
}

#[test]
fn a_full_session_only_delays_new_schedules() {
    let hourly = |name: &'static str| (name, "pay", "@hourly");
    let mut cluster = Cluster::with(&[HOURLY, hourly("changed"), hourly("removed")]);
    cluster.fill_session();
    let changed = ("changed", "pay", "30 * * * *");
    cluster.deploy(&[HOURLY, hourly("b"), hourly("c"), changed]);
    assert_eq!(cluster.after(70), ["a-0100", "changed-0030"]);
    assert_eq!(cluster.overdue(), [0, 10, 10, 0]);
    cluster.limits.variables_per_session_max += 1;
    assert_eq!(cluster.after(5), ["b-0100"]);
    assert_eq!(cluster.overdue(), [0, 0, 15, 0]);
}

#[test]
fn a_removal_is_recorded_although_a_new_schedule_cannot_start() {
    let mut cluster = Cluster::with(&[HOURLY]);
    cluster.fill_session();
    cluster.deploy(&[("b", "pay", "@hourly")]);
    assert_eq!(cluster.after(90), NONE);
    cluster.deploy(&[HOURLY]);
    assert_eq!(cluster.after(0), NONE, "it doesn't catch up");
}

#[test]
fn no_part_of_a_plan_makes_a_wiped_schedule_repeat_a_run() {
    let mut wiped = Cluster::with(&[HOURLY, ("b", "pay", "@hourly")]);
    wiped.after(70);
    wiped.fail_runs();
    for variable in ["a.cursor", "b.cursor", session::DECLARED_VARIABLE] {
        wiped.write(variable, None);
    }
    for first in wiped.plan() {
        let mut cluster = wiped.clone();
        cluster.propose(first.body).unwrap();
        assert_eq!(cluster.after(0), NONE);
        assert_eq!(cluster.cursor().after_ms, cluster.now_ms());
    }
}

#[test]
fn a_removed_schedule_stops_and_does_not_catch_up_when_it_returns() {
    for removes_pool in [false, true] {
        let mut cluster = Cluster::with(&[HOURLY]);
        if removes_pool {
            cluster
                .propose(Body::RemovePool(RemovePool {
                    name: "shop".into(),
                }))
                .unwrap();
            cluster.minutes = 90;
        } else {
            cluster.deploy(&[]);
            assert_eq!(cluster.after(90), NONE);
        }
        cluster.deploy(&[HOURLY]);
        assert_eq!(cluster.after(0), NONE);
        assert_eq!(cluster.after(30), ["a-0200"]);
    }
}

#[test]
fn a_pause_skips_times_and_outlasts_deploys() {
    for resumed in [
        None,
        Some(Value::Boolean(false)),
        Some(Value::String("False".into())),
    ] {
        let mut cluster = Cluster::with(&[HOURLY]);
        cluster.write("a.paused", Some(Value::Boolean(true)));
        for schedules in [&[HOURLY][..], &[], &[HOURLY]] {
            cluster.deploy(schedules);
            assert_eq!(cluster.after(70), NONE);
        }
        cluster.write("a.paused", resumed);
        assert_eq!(cluster.after(0), NONE);
        assert_eq!(cluster.after(30), ["a-0400"]);
    }
}

#[test]
fn a_late_plan_is_rejected() {
    let changes: [fn(&mut Cluster); 3] = [
        |_| {},
        |cluster| cluster.write("a.paused", Some(Value::Boolean(true))),
        Cluster::delete_session,
    ];
    for change in changes {
        let mut cluster = Cluster::with(&[HOURLY]);
        cluster.minutes = 60;
        let late = cluster.plan().remove(0).body;
        change(&mut cluster);
        cluster.after(0);
        assert!(cluster.propose(late).is_err());
    }
}

#[test]
fn a_copy_with_paused_jobs_waits_and_then_uses_the_same_key() {
    let mut original = Cluster::with(&[HOURLY]);
    let mut copy = original.clone();
    original.after(60);
    for (paused, runs) in [(true, 0), (false, 1)] {
        copy.propose(Body::PauseJobs(PauseJobs {
            node: 0,
            paused,
            reason: String::new(),
        }))
        .unwrap();
        copy.minutes = 90;
        assert_eq!(copy.after(0).len(), runs);
    }
    assert_eq!(copy.submitted, original.submitted);
    assert_eq!(
        copy.submitted[0].key,
        blake3::hash(b"first/a-20270101T0100").to_hex()[..32]
    );
}

#[test]
fn a_damaged_cursor_or_deleted_session_counts_from_now() {
    let damages: [fn(&mut Cluster, Value); 5] = [
        |cluster, earlier| cluster.write("a.cursor", Some(earlier)),
        |cluster, _| cluster.write("a.cursor", Some(Value::Map(r#"{"tool":"other"}"#.into()))),
        |cluster, _| cluster.write("a.cursor", None),
        |cluster, _| {
            cluster.write("a.cursor", None);
            cluster.write(session::DECLARED_VARIABLE, None);
        },
        |cluster, _| cluster.delete_session(),
    ];
    for damage in damages {
        let mut cluster = Cluster::with(&[HOURLY]);
        let earlier = Value::Map(json!(cluster.cursor()).to_string());
        cluster.after(70);
        cluster.fail_runs();
        damage(&mut cluster, earlier);
        assert_eq!(cluster.after(0), NONE);
        assert_eq!(cluster.cursor().after_ms, cluster.now_ms());
        assert_eq!(cluster.after(50), ["a-0200"]);
        assert_eq!(cluster.submitted[1].tool, "pay");
    }
}

#[test]
fn a_clients_job_does_not_pass_for_a_run() {
    let mut cluster = Cluster::with(&[HOURLY]);
    let job = SubmitJob {
        name: "a-20270101T0100".into(),
        tool: "other".into(),
        pool: "shop".into(),
        key: "random".into(),
        digest: vec![0; DIGEST_BYTES],
        ..SubmitJob::default()
    };
    let commit = Commit {
        session_id: SESSION.into(),
        ..Commit::default()
    };
    cluster
        .propose(Body::CommitJobs(CommitJobs {
            commit,
            submit: vec![job],
            end: None,
        }))
        .unwrap();
    let tool = |cluster: &Cluster| {
        let job = cluster
            .rows
            .job(SESSION, "a-20270101T0100")
            .unwrap()
            .unwrap();
        current_tool(&cluster.rows, &job).unwrap()
    };
    assert_eq!(tool(&cluster), None);
    assert_eq!(cluster.after(60), ["a-0100"]);
    assert_eq!(tool(&cluster).unwrap(), "pay");
}

#[test]
fn nothing_fires_in_an_ordinary_session_or_in_dev() {
    let mut cluster = Cluster::with(&[HOURLY]);
    let mut dev = cluster.clone();
    cluster.delete_session();
    let Body::CreateSession(mut create) = session::create("shop", "", cluster.limits.ttl_max_ms)
    else {
        unreachable!()
    };
    create.config.cache_ttl_ms = 1_000;
    cluster.propose(Body::CreateSession(create)).unwrap();
    cluster.minutes = 100 * DAY_MINUTES;
    assert_eq!(cluster.plan(), []);
    assert_eq!(cluster.overdue(), [100 * DAY_MINUTES - 60]);

    dev.put_pool(&json!({"schedules": {"a": {"tool": "pay", "cron": "@hourly"}}, "labels": {DEV_LABEL: "true"}}));
    assert_eq!(dev.after(60), NONE);
    assert!(dev.overdue().is_empty());
}

#[test]
fn a_rare_schedule_keeps_its_session_and_last_outcome() {
    let mut cluster = Cluster::with(&[("a", "pay", "0 0 29 2 *")]);
    for _ in 0..50 {
        cluster.after(30 * DAY_MINUTES);
        cluster.fail_runs();
    }
    let cursor = cluster.cursor();
    assert_eq!(
        (&*cursor.last_job, &*cursor.last_state),
        ("a-20280229T0000", "failed")
    );
}

#[test]
fn a_limit_only_delays_a_run() {
    let mut cluster = Cluster::with(&[HOURLY, ("b", "pay", "@hourly")]);
    cluster.limits.jobs_per_session_max = 1;
    assert_eq!(cluster.after(60), ["a-0100"]);
    cluster.fail_runs();
    assert_eq!(cluster.after(1), ["b-0100"]);
}

#[test]
fn a_run_is_serial_unless_its_tool_is_known_not_to_be() {
    let longest = "c".repeat(64);
    let mut cluster = Cluster::with(&[
        HOURLY,
        ("b", "serial", "@hourly"),
        (&longest, "unknown", "@hourly"),
    ]);
    cluster.after(60);
    let flags = cluster
        .submitted
        .iter()
        .map(|job| (job.serial, job.metadata.contains_key(SERIAL_GUESS)));
    assert_eq!(
        Vec::from_iter(flags),
        [(false, false), (true, false), (true, true)]
    );
}

#[test]
fn invalid_settings_are_explained() {
    let entry = |name: &str, tool: &str, cron: &str| {
        (
            name.to_owned(),
            Schedule {
                tool: tool.into(),
                cron: cron.into(),
            },
        )
    };
    for (entry, problem) in [
        (entry("", "t", "@daily"), "not a valid name"),
        (entry("-a", "t", "@daily"), "not a valid name"),
        (entry("a.paused", "t", "@daily"), "not a valid name"),
        (entry(&"a".repeat(65), "t", "@daily"), "not a valid name"),
        (entry("a", "", "@daily"), "tool must have"),
        (entry("a", "t", ""), "needs 5 fields"),
        (entry("a", "t", "*/90 * * * *"), "at most 60"),
        (entry("a", "t", "0 0 30 2 *"), "never fires"),
    ] {
        let found = problems(&[entry].into());
        assert!(found[0].contains(problem), "{found:?}");
    }
    let many = |count: u32| {
        problems(
            &(0..count)
                .map(|it| entry(&it.to_string(), "t", "@daily"))
                .collect(),
        )
    };
    assert_eq!((many(100).len(), many(101).len()), (0, 1));
}

#[test]
fn a_run_is_marked_if_earlier_workers_serve_its_tool() {
    let mut cluster = Cluster::with(&[HOURLY, ("b", "old", "0 * * * *")]);
    cluster.after(60);
    let runs = cluster.submitted.iter();
    let marks = runs.map(|run| (&*run.tool, run.metadata.contains_key(EARLIER_WORKERS)));
    assert_eq!(Vec::from_iter(marks), [("pay", false), ("old", true)]);
}
