//! A log in which events have all their fields.

use std::collections::BTreeMap;

use snakepit_machine::{
    Answer, Array, CallRead, CallReads, CallRecord, Cause, Dtype, Event, Past, Payload, Principal,
    Rejection, RejectionKind, Sealed, Value, stored,
};

/// Collects the events of a log.
#[derive(Default)]
struct Log {
    events: Vec<(String, Event)>,
    revisions: BTreeMap<String, u64>,
}

impl Log {
    fn add(&mut self, session: &str, suffix: &str, payload: Payload, answer: Option<Answer>) {
        let position = self.events.len() as u64 + 1;
        let revision = self.revisions.entry(session.to_owned()).or_default();
        *revision += 1;
        let event = Event {
            position,
            session_id: session.to_owned(),
            revision: *revision,
            raft_index: position + 2,
            raft_term: 3,
            time_ms: 1_700_000_000_000 + position,
            principal: Principal {
                name: "ada".into(),
                verified: true,
            },
            cause: Cause {
                request_id: format!("0192-{position}"),
                call_id: "c-1".into(),
                tool: "train".into(),
                worker: "w-1".into(),
                node: 2,
                ..Cause::default()
            },
            answer,
            payload,
        };
        let name = match suffix {
            "" => event.payload.name().to_owned(),
            suffix => format!("{}-{suffix}", event.payload.name()),
        };
        self.events.push((name, event));
    }

    fn put(&mut self, payload: Payload, answer: Option<Answer>) {
        self.add("s", "", payload, answer);
    }
}

fn texts() -> BTreeMap<String, String> {
    [("a", "b"), ("k", "é")]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
}

fn created() -> Payload {
    Payload::SessionCreated(stored::SessionCreated {
        metadata: texts(),
        ttl_ms: 3_600_000,
        enable_caching: true,
        cache_ttl_ms: 60_000,
        enable_telemetry: true,
        imported_from: "r@7".into(),
        subject: "person-7".into(),
    })
}

fn registered(name: &str) -> Payload {
    Payload::VariableRegistered(stored::VariableRegistered {
        id: format!("var_{name}_1"),
        name: name.into(),
        r#type: "float".into(),
        value: Some(Value::Float(1.5)),
        constraints_json: r#"{"min": 0.50}"#.into(),
        metadata: texts(),
        version: 1,
        access_json: r#"{"write":{"principals":["ada"]}}"#.into(),
        past: Some(Past {
            previous: 1,
            skip: 1,
        }),
    })
}

fn set(version: u64, value: Value) -> Payload {
    Payload::VariableSet(stored::VariableSet {
        id: "var_x_1".into(),
        name: "x".into(),
        value: Some(value),
        metadata: texts(),
        version,
        past: Some(Past {
            previous: 3,
            skip: 2,
        }),
        r#type: "float".into(),
        access_json: "{}".into(),
    })
}

fn reads() -> CallReads {
    CallReads {
        noted: vec![CallRead {
            session_id: "s".into(),
            name: "x".into(),
            version: 300,
        }],
        left_out: 7,
    }
}

fn sealed() -> Value {
    Value::Sealed(Sealed {
        key_id: "0f".repeat(16),
        data: (0..48).collect(),
    })
}

/// One of each kind of value.
fn values() -> Vec<(&'static str, Value)> {
    let array = Array::new(Dtype::Int16, vec![2, 1], vec![1, 0, 255, 255]);
    let big = "-123456789012345678901234567890".parse().unwrap();
    vec![
        ("float", Value::Float(-0.1)),
        ("integer", Value::Integer((-300).into())),
        ("big_integer", Value::Integer(big)),
        ("string", Value::String("é\n".into())),
        ("boolean", Value::Boolean(true)),
        ("null", Value::Null),
        ("bytes", Value::Bytes(vec![0, 255])),
        ("map", Value::Map(r#"{"b": 1.50, "a": [null]}"#.into())),
        ("list", Value::List(r#"[1, "x"]"#.into())),
        ("array", Value::Array(array.unwrap())),
        ("sealed", sealed()),
    ]
}

pub(super) fn log() -> Vec<(String, Event)> {
    let mut log = Log::default();
    log.put(created(), Some(Answer::SessionCreated { created: true }));
    let id = "var_x_1".to_owned();
    log.put(
        registered("x"),
        Some(Answer::VariableRegistered { id, version: 1 }),
    );
    log.add("s", "other", registered("y"), None);
    add_variable_events(&mut log);
    add_program_events(&mut log);
    add_call_events(&mut log);
    let deleted = Payload::VariableDeleted(stored::VariableDeleted {
        id: "var_y_1".into(),
        name: "y".into(),
        version: 1,
        r#type: "float".into(),
        access_json: "{}".into(),
    });
    log.put(deleted, Some(Answer::VariableDeleted));
    log.put(
        Payload::SessionTouched(stored::SessionTouched {}),
        Some(Answer::SessionTouched { valid: true }),
    );
    let deleted = Answer::SessionDeleted {
        existed: true,
        resources: 300,
    };
    log.put(
        Payload::SessionDeleted(stored::SessionDeleted {}),
        Some(deleted),
    );
    let imported = Answer::SessionImported {
        variables: 2,
        programs: 1,
    };
    log.add("t", "imported", created(), Some(imported));
    let deadline_ms = 1_700_003_600_000;
    log.add(
        "t",
        "",
        Payload::SessionExpired(stored::SessionExpired { deadline_ms }),
        None,
    );
    let released = Payload::CallKeyHeld(stored::CallKeyHeld {
        of_session: "s".into(),
        call_id: "c-1".into(),
        released: true,
    });
    log.add("", "", released, Some(Answer::Done { existed: true }));
    add_outage_events(&mut log);
    log.add("u", "before-commit", created(), None);
    let calls = vec![call_record()];
    let recorded = Payload::CallsRecorded(stored::CallsRecorded { calls });
    log.add("u", "committed", recorded, Some(super::committed::answer()));
    log.add("u", "", super::committed::list_changed(), None);
    add_user_events(&mut log);
    add_node_events(&mut log);
    add_backup_event(&mut log);
    let ttl_ms = 3_600_000;
    let ttl_set = Payload::SessionTtlSet(stored::SessionTtlSet { ttl_ms });
    log.add("u", "", ttl_set, Some(Answer::Done { existed: true }));
    let controlled = Payload::WorkersControlled(stored::WorkersControlled {
        action: "restart".into(),
        workers: vec!["w-1".into(), "w-2".into()],
    });
    log.add("", "", controlled, Some(Answer::Done { existed: true }));
    let restored = Payload::ClusterRestored(stored::ClusterRestored {
        source: "c-1".into(),
        position: 7,
        left_out: 300,
        line: "0a1b".into(),
        rank: 1_700_000_000_000,
        incarnation: "2c3d".into(),
        is_copy: true,
        removals: Vec::new(),
    });
    log.add("", "ranked", restored, None);
    let mut trimmed = super::committed::list_changed();
    if let Payload::ListChanged(body) = &mut trimmed {
        (body.removed, body.dropped, body.length, body.version) = (1, 1, 4, 301);
    }
    log.add("u", "dropped", trimmed, None);
    for (session, suffix, payload, answer) in super::jobs::events(log.events.len() as u64 + 1) {
        log.add(session, suffix, payload, answer);
    }
    for payload in super::releases::full() {
        log.add("", "", payload, None);
    }
    add_code_events(&mut log);
    add_wait(&mut log);
    for (suffix, payload) in super::jobs::workflow_events(log.events.len() as u64 + 1) {
        log.add("u", suffix, payload, None);
    }
    add_extensions(&mut log);
    add_removal(&mut log);
    add_downtime(&mut log);
    add_token_lifetime(&mut log);
    add_job_marks(&mut log);
    add_job_removal(&mut log);
    log.events
}

fn add_removal(log: &mut Log) {
    log.add("", "", Payload::EventRemoved(Default::default()), None);
    let removal = stored::Removal {
        before_ms: 1_600_000_000_000,
        position: 5,
        events: 1,
        named_sessions: 2,
        old_size: 7,
        old_root: "4e".repeat(32),
        former_ids: vec!["0a1b".into()],
        time_ms: 1_700_000_000_000,
        ..Default::default()
    };
    let restored = Payload::ClusterRestored(stored::ClusterRestored {
        source: "c-1".into(),
        position: 7,
        left_out: 300,
        line: "0a1b".into(),
        rank: 1_700_000_000_000,
        incarnation: "2c3d".into(),
        is_copy: true,
        removals: vec![removal],
    });
    log.add("", "rewritten", restored, None);
}

fn add_job_removal(log: &mut Log) {
    let removed = stored::EventRemoved {
        stored_answer: true,
        ended_job: true,
    };
    log.add("u", "job", Payload::EventRemoved(removed), None);
    let earlier = log
        .events
        .iter()
        .find(|(name, _)| name == "ClusterRestored-rewritten");
    let Payload::ClusterRestored(mut restored) = earlier.unwrap().1.payload.clone() else {
        panic!("the log has no rewrite");
    };
    (restored.removals[0].rules, restored.removals[0].calls) = (1, 3);
    log.add("", "rules", Payload::ClusterRestored(restored), None);
}

fn add_downtime(log: &mut Log) {
    let outage = stored::OutageEnded {
        grace_max_ms: 86_400_000,
        downtime_ms: 60_000,
    };
    log.add("", "downtime", Payload::OutageEnded(outage), None);
    if let Some((_, event)) = log.events.last_mut() {
        event.cause.keeps_answers = true;
    }
}

fn add_extensions(log: &mut Log) {
    let (grace_max_ms, deadline_ms) = (86_400_000, 1_900_000_000_000);
    let outage = stored::OutageEnded {
        grace_max_ms,
        downtime_ms: 0,
    };
    log.add("", "capped", Payload::OutageEnded(outage), None);
    let session = stored::SessionExtended { deadline_ms };
    log.add("u", "", Payload::SessionExtended(session), None);
    let program = stored::ProgramExtended {
        program_id: "q".into(),
        deadline_ms,
    };
    log.add("", "", Payload::ProgramExtended(program), None);
}

/// The attempt that is still running ends with a wait for a variable.
fn add_wait(log: &mut Log) {
    let event = |name: &str| &log.events.iter().find(|(it, _)| it == name).unwrap().1;
    let Payload::JobPostponed(earlier) = event("JobPostponed").payload.clone() else {
        panic!("the log has no postponed job");
    };
    let wait = stored::JobPostponed {
        submitted: event("JobSubmitted-second").position,
        previous: event("JobStopRequested").position,
        why: "later".into(),
        due_ms: 1_900_000_000_000,
        variable: "approved".into(),
        by: "staff-*".into(),
        ..earlier
    };
    log.add("u", "variable", Payload::JobPostponed(wait), None);
}

/// Earlier events of calls again, with code identities.
fn add_code_events(log: &mut Log) {
    let (code, tool_version) = ("0123456789ab", "1.2");
    let mut events = log.events.iter().map(|(_, event)| event.payload.clone());
    let Some(Payload::CallEnded(mut end)) = events.find(|it| it.name() == "CallEnded") else {
        panic!("the log has no end of a call");
    };
    (end.code, end.tool_version) = (code.into(), tool_version.into());
    let calls = vec![CallRecord {
        code: code.into(),
        ..call_record()
    }];
    let recorded = Payload::CallsRecorded(stored::CallsRecorded { calls });
    for payload in [Payload::CallEnded(end), recorded] {
        log.add("", "code", payload, None);
        let cause = &mut log.events.last_mut().unwrap().1.cause;
        (cause.code, cause.tool_version) = (code.into(), tool_version.into());
    }
}

fn add_variable_events(log: &mut Log) {
    let rejection = Rejection::new(RejectionKind::NotFound, "no variable z");
    let answer = Answer::VariablesSet {
        versions: [("x".to_owned(), 2)].into(),
        refused: [("z".to_owned(), rejection)].into(),
    };
    log.put(set(2, Value::Float(2.0)), Some(answer));
    for (version, (kind, value)) in (3..).zip(values()) {
        log.add("s", kind, set(version, value), None);
    }
    let rolled_back = Payload::VariableRolledBack(stored::VariableRolledBack {
        id: "var_x_1".into(),
        name: "x".into(),
        value: Some(Value::Float(1.5)),
        metadata: texts(),
        version: 13,
        target_version: 1,
        past: Some(Past {
            previous: 13,
            skip: 13,
        }),
        r#type: "float".into(),
        access_json: "{}".into(),
    });
    let answer = Answer::VariableRolledBack {
        version: 13,
        position: 15,
    };
    log.put(rolled_back, Some(answer));
    let access = Payload::VariableAccessSet(stored::VariableAccessSet {
        id: "var_x_1".into(),
        name: "x".into(),
        access_json: r#"{"read":{}}"#.into(),
    });
    log.put(access, Some(Answer::Done { existed: true }));
    let (from, to) = ("x".to_owned(), "y".to_owned());
    let added = Payload::DependencyAdded(stored::DependencyAdded {
        from: from.clone(),
        to: to.clone(),
        kind: "data".into(),
    });
    log.put(added, Some(Answer::Done { existed: true }));
    log.put(
        Payload::DependencyRemoved(stored::DependencyRemoved { from, to }),
        None,
    );
    let started = Payload::OptimizationStarted(stored::OptimizationStarted {
        id: "var_x_1".into(),
        name: "x".into(),
        optimization_id: "opt_x_1".into(),
        optimizer_id: "sweep".into(),
        config: texts(),
        lease_ms: 30_000,
        renewed: true,
    });
    let answer = Answer::OptimizationStarted {
        optimization_id: "opt_x_1".into(),
        expires_ms: 1_700_000_030_000,
    };
    log.put(started, Some(answer));
    let stopped = Payload::OptimizationStopped(stored::OptimizationStopped {
        id: "var_x_1".into(),
        name: "x".into(),
        optimization_id: "opt_x_1".into(),
        forced: true,
    });
    let answer = Answer::OptimizationStopped {
        existed: true,
        position: 15,
    };
    log.put(stopped, Some(answer));
}

fn add_program_events(log: &mut Log) {
    let put = || {
        Payload::ProgramPut(stored::ProgramPut {
            program_id: "p".into(),
            value: Some(Value::String("print(1)".into())),
            metadata: texts(),
            version: 1,
            ttl_ms: 60_000,
        })
    };
    log.put(put(), Some(Answer::ProgramPut { version: 1 }));
    let deleted = Payload::ProgramDeleted(stored::ProgramDeleted {
        program_id: "p".into(),
        version: 1,
    });
    log.put(deleted, Some(Answer::Done { existed: true }));
    log.add("", "global", put(), None);
    let expired = Payload::ProgramExpired(stored::ProgramExpired {
        program_id: "p".into(),
        deadline_ms: 1_700_000_060_000,
    });
    log.add("", "", expired, None);
}

fn add_outage_events(log: &mut Log) {
    let program_id = || "q".to_owned();
    let put = Payload::ProgramPut(stored::ProgramPut {
        program_id: program_id(),
        value: Some(Value::Integer(1.into())),
        metadata: texts(),
        version: 1,
        ttl_ms: 60_000,
    });
    log.add("", "before-outage", put, None);
    log.add("", "", Payload::OutageEnded(Default::default()), None);
    let renewed = stored::ProgramRenewed {
        program_id: program_id(),
    };
    log.add("", "", Payload::ProgramRenewed(renewed), None);
}

fn add_user_events(log: &mut Log) {
    let name = || "ann".to_owned();
    let put = Payload::UserPut(stored::UserPut {
        name: name(),
        roles: vec!["client".into()],
        sessions: vec!["team-a/*".into()],
        tokens: vec![stored::Token {
            hash: (0..32).collect(),
            expires_ms: 1_700_000_060_000,
        }],
        lifetime_ms: 0,
    });
    let answer = Answer::UserPut {
        expires_ms: 1_700_000_060_000,
    };
    log.add("", "", put, Some(answer));
    let removed = Payload::UserRemoved(stored::UserRemoved { name: name() });
    log.add("", "", removed, Some(Answer::Done { existed: true }));
}

/// Events about attempts, steps and entries, with the fields of version 18.
fn add_job_marks(log: &mut Log) {
    log.add("marked", "marked", created(), None);
    let until_start = super::jobs::events(log.events.len() as u64 + 1)
        .into_iter()
        .take(3);
    for (_, _, mut payload, _) in until_start {
        if let Payload::JobStarted(body) = &mut payload {
            (body.safe_defaults, body.paced_until_us) = (true, 1_700_000_000_000_000);
        }
        log.add("marked", "marked", payload, None);
    }
    for kind in ["JobStepStored", "JobEntryRecorded"] {
        let mut payloads = log.events.iter().map(|(_, event)| &event.payload);
        let mut payload = payloads.rfind(|it| it.name() == kind).unwrap().clone();
        match &mut payload {
            Payload::JobStepStored(body) => {
                (body.variable, body.by, body.event) = ("paid".into(), "staff-*".into(), 4);
            }
            Payload::JobEntryRecorded(body) => body.consumes_signal = true,
            _ => unreachable!(),
        }
        log.add("u", "marked", payload, None);
    }
}

fn add_token_lifetime(log: &mut Log) {
    let put = Payload::UserPut(stored::UserPut {
        name: "bob".into(),
        roles: vec!["client".into()],
        sessions: vec!["team-b/*".into()],
        tokens: vec![stored::Token {
            hash: (0..32).collect(),
            expires_ms: 1_700_000_060_000,
        }],
        lifetime_ms: 60_000,
    });
    log.add("", "lifetime", put, None);
}

fn add_node_events(log: &mut Log) {
    let put = Payload::NodePut(stored::NodePut {
        node: 4,
        incarnation: "d-4".into(),
        client: "10.0.0.4:7001".into(),
        peer: "10.0.0.4:7101".into(),
        http: "10.0.0.4:7201".into(),
        web: "10.0.0.4:7301".into(),
        voter: true,
    });
    log.add("", "", put, None);
    let removed = Payload::NodeRemoved(stored::NodeRemoved { node: 4 });
    log.add("", "", removed, Some(Answer::Done { existed: true }));
    let restored = Payload::ClusterRestored(stored::ClusterRestored {
        source: "c-1".into(),
        position: 7,
        left_out: 300,
        ..Default::default()
    });
    log.add("", "", restored, Some(Answer::Done { existed: true }));
}

fn add_backup_event(log: &mut Log) {
    let made = Payload::BackupMade(stored::BackupMade { position: 9 });
    log.add("", "", made, Some(Answer::Done { existed: true }));
}

fn call_record() -> CallRecord {
    CallRecord {
        call_id: "c-1".into(),
        session_id: "s".into(),
        pool: "p".into(),
        tool: "train".into(),
        tool_version: "1.2".into(),
        worker: "w-1".into(),
        node: 2,
        principal: "ada".into(),
        request_id: "0192".into(),
        outcome: "raised".into(),
        error_type: "ValueError".into(),
        arguments_digest: (0..32).collect(),
        result_digest: (32..64).collect(),
        started_ms: 1_700_000_000_123,
        duration_us: 1_500,
        queued_us: 20,
        reads: reads().noted,
        reads_left_out: reads().left_out,
        code: String::new(),
    }
}

fn add_call_events(log: &mut Log) {
    let pool = || "p".to_owned();
    let tools = Payload::ToolsRegistered(stored::ToolsRegistered {
        worker_id: "w-1".into(),
        tools: [("train".to_owned(), vec![1, 0, 255])].into(),
    });
    log.put(tools, None);
    let (worker, node) = ("w-1".to_owned(), 2);
    let bound = Payload::WorkerBound(stored::WorkerBound {
        pool: pool(),
        node,
        worker: worker.clone(),
    });
    let answer = Answer::WorkerBound {
        node,
        worker: worker.clone(),
        bound: true,
    };
    log.put(bound, Some(answer));
    let unbound = Payload::WorkerUnbound(stored::WorkerUnbound {
        pool: pool(),
        worker: worker.clone(),
        node,
    });
    log.put(unbound, None);
    let call_id = || "c-1".to_owned();
    let started = Payload::CallStarted(stored::CallStarted {
        of_session: "s".into(),
        call_id: call_id(),
        pool: pool(),
        tool: "train".into(),
        tool_version: "1.2".into(),
        idempotency_key: "once".into(),
        arguments: vec![1, 0],
        arguments_digest: (0..32).collect(),
        deadline_ms: 30_000,
        attempt: 2,
    });
    let answer = Answer::CallStarted {
        call_id: call_id(),
        node,
        position: 23,
    };
    log.put(started, Some(answer));
    let chunks = Payload::CallChunksPut(stored::CallChunksPut {
        of_session: "s".into(),
        call_id: call_id(),
        batch: 1,
        first: 16,
        chunks: vec![vec![1], Vec::new()],
    });
    let answer = Answer::CallChunksPut {
        position: 24,
        first: 16,
        count: 2,
    };
    log.put(chunks, Some(answer));
    let ended = Payload::CallEnded(stored::CallEnded {
        of_session: "s".into(),
        call_id: call_id(),
        pool: pool(),
        tool: "train".into(),
        worker,
        node,
        outcome: "raised".into(),
        error_type: "ValueError".into(),
        result: vec![2, 0],
        result_digest: (32..64).collect(),
        duration_us: 1_500,
        queued_us: 20,
        chunks: 18,
        attempts: 2,
        idempotency_key: "once".into(),
        reads: reads().noted,
        reads_left_out: reads().left_out,
        ..Default::default()
    });
    let answer = Answer::CallEnded {
        outcome: "raised".into(),
        result: vec![2, 0],
        position: 25,
    };
    log.put(ended, Some(answer));
    let calls = vec![call_record()];
    log.add(
        "",
        "",
        Payload::CallsRecorded(stored::CallsRecorded { calls }),
        None,
    );
    let put = Payload::PoolPut(stored::PoolPut {
        name: pool(),
        definition_json: r#"{"workers":4}"#.into(),
        version: 1,
    });
    log.add("", "", put, Some(Answer::PoolPut { version: 1 }));
    let removed = Payload::PoolRemoved(stored::PoolRemoved {
        name: pool(),
        version: 1,
    });
    log.add("", "", removed, Some(Answer::Done { existed: true }));
    let archived = Payload::EventsArchived(stored::EventsArchived {
        first: 1,
        last: 2,
        root: (0..32).collect(),
        hash: (32..64).collect(),
    });
    log.add("", "", archived, Some(Answer::Done { existed: true }));
    let (name, key_id) = ("ada".to_owned(), "0f".repeat(16));
    let put = Payload::SubjectPut(stored::SubjectPut {
        name: name.clone(),
        key_id: key_id.clone(),
    });
    log.add("", "", put, None);
    log.add(
        "",
        "",
        Payload::SubjectErased(stored::SubjectErased { name, key_id }),
        None,
    );
}
