//! A log in which events have only the fields that are needed to apply them.

use stored::event::Payload;

use snakepit_machine::Value;

use crate::stored;

/// Collects the events of a log.
#[derive(Default)]
struct Log(Vec<(String, stored::Event)>);

impl Log {
    fn put(&mut self, session: &str, name: &str, payload: Payload) {
        let event = stored::Event {
            position: self.0.len() as u64 + 1,
            session_id: session.into(),
            payload: Some(payload),
            ..Default::default()
        };
        self.0.push((name.to_owned(), event));
    }
}

fn registered(name: &str) -> Payload {
    Payload::VariableRegistered(stored::VariableRegistered {
        name: name.into(),
        value: Some(Value::Null),
        ..Default::default()
    })
}

pub(super) fn log() -> Vec<(String, stored::Event)> {
    let mut log = Log::default();
    let (x, y) = (|| "x".to_owned(), || "y".to_owned());
    let mut put = |name: &str, payload: Payload| log.put("s", name, payload);
    put(
        "SessionCreated",
        Payload::SessionCreated(Default::default()),
    );
    put("VariableRegistered", registered("x"));
    put("VariableRegistered-other", registered("y"));
    let body = stored::VariableSet {
        name: x(),
        value: Some(Value::Null),
        ..Default::default()
    };
    put("VariableSet", Payload::VariableSet(body));
    let body = stored::VariableRolledBack {
        name: x(),
        value: Some(Value::Null),
        ..Default::default()
    };
    put("VariableRolledBack", Payload::VariableRolledBack(body));
    let body = stored::VariableAccessSet {
        name: x(),
        ..Default::default()
    };
    put("VariableAccessSet", Payload::VariableAccessSet(body));
    let body = stored::DependencyAdded {
        from: x(),
        to: y(),
        ..Default::default()
    };
    put("DependencyAdded", Payload::DependencyAdded(body));
    let body = stored::DependencyRemoved { from: x(), to: y() };
    put("DependencyRemoved", Payload::DependencyRemoved(body));
    let body = stored::OptimizationStarted {
        name: x(),
        ..Default::default()
    };
    put("OptimizationStarted", Payload::OptimizationStarted(body));
    let body = stored::OptimizationStopped {
        name: x(),
        ..Default::default()
    };
    put("OptimizationStopped", Payload::OptimizationStopped(body));
    let body = stored::ProgramPut {
        value: Some(Value::Null),
        ..Default::default()
    };
    put("ProgramPut", Payload::ProgramPut(body.clone()));
    put(
        "ProgramDeleted",
        Payload::ProgramDeleted(Default::default()),
    );
    put(
        "ToolsRegistered",
        Payload::ToolsRegistered(Default::default()),
    );
    put("WorkerBound", Payload::WorkerBound(Default::default()));
    put("WorkerUnbound", Payload::WorkerUnbound(Default::default()));
    put("CallStarted", Payload::CallStarted(Default::default()));
    put("CallChunksPut", Payload::CallChunksPut(Default::default()));
    put("CallEnded", Payload::CallEnded(Default::default()));
    let deleted = stored::VariableDeleted {
        name: y(),
        ..Default::default()
    };
    put("VariableDeleted", Payload::VariableDeleted(deleted));
    put(
        "SessionTouched",
        Payload::SessionTouched(Default::default()),
    );
    put(
        "SessionDeleted",
        Payload::SessionDeleted(Default::default()),
    );
    log.put("", "ProgramPut-global", Payload::ProgramPut(body));
    let empty = [
        (
            "ProgramExpired",
            Payload::ProgramExpired(Default::default()),
        ),
        ("CallsRecorded", Payload::CallsRecorded(Default::default())),
        ("PoolPut", Payload::PoolPut(Default::default())),
        ("PoolRemoved", Payload::PoolRemoved(Default::default())),
        ("SubjectPut", Payload::SubjectPut(Default::default())),
        ("SubjectErased", Payload::SubjectErased(Default::default())),
    ];
    for (name, payload) in empty {
        log.put("", name, payload);
    }
    let archived = stored::EventsArchived {
        first: 1,
        last: 1,
        ..Default::default()
    };
    log.put("", "EventsArchived", Payload::EventsArchived(archived));
    let created = Payload::SessionCreated(Default::default());
    log.put("t", "SessionCreated-other", created);
    log.put(
        "t",
        "SessionExpired",
        Payload::SessionExpired(Default::default()),
    );
    log.put("", "CallKeyHeld", Payload::CallKeyHeld(Default::default()));
    let body = stored::ProgramPut {
        value: Some(Value::Null),
        ..Default::default()
    };
    log.put("", "ProgramPut-before-outage", Payload::ProgramPut(body));
    log.put("", "OutageEnded", Payload::OutageEnded(Default::default()));
    let renewed = Payload::ProgramRenewed(Default::default());
    log.put("", "ProgramRenewed", renewed);
    let created = Payload::SessionCreated(Default::default());
    log.put("u", "SessionCreated-before-list", created);
    log.put("u", "ListChanged", Payload::ListChanged(Default::default()));
    log.put("", "UserPut", Payload::UserPut(Default::default()));
    log.put("", "UserRemoved", Payload::UserRemoved(Default::default()));
    log.put("", "NodePut", Payload::NodePut(Default::default()));
    log.put("", "NodeRemoved", Payload::NodeRemoved(Default::default()));
    let restored = Payload::ClusterRestored(Default::default());
    log.put("", "ClusterRestored", restored);
    log.put("", "BackupMade", Payload::BackupMade(Default::default()));
    let ttl_set = Payload::SessionTtlSet(Default::default());
    log.put("u", "SessionTtlSet", ttl_set);
    let controlled = Payload::WorkersControlled(Default::default());
    log.put("", "WorkersControlled", controlled);
    add_job_events(&mut log);
    for payload in super::releases::least() {
        log.put("", payload.name(), payload);
    }
    add_workflow(&mut log);
    let extended = Payload::SessionExtended(Default::default());
    log.put("u", "SessionExtended", extended);
    let extended = Payload::ProgramExtended(Default::default());
    log.put("", "ProgramExtended", extended);
    let removed = Payload::EventRemoved(Default::default());
    log.put("", "EventRemoved", removed);
    log.0
}

fn add_job_events(log: &mut Log) {
    let first = log.0.len() as u64 + 1;
    let submitted = stored::JobSubmitted {
        due_ms: 1,
        // It has no fields, and must not be mistaken for an empty oneof.
        options: Some(Default::default()),
        ..Default::default()
    };
    log.put("u", "JobSubmitted", Payload::JobSubmitted(submitted));
    let due = stored::JobDue {
        previous: first,
        ..Default::default()
    };
    log.put("u", "JobDue", Payload::JobDue(due));
    let started = stored::JobStarted {
        previous: first + 1,
        ..Default::default()
    };
    log.put("u", "JobStarted", Payload::JobStarted(started));
    let postponed = stored::JobPostponed {
        previous: first + 2,
        why: "lost".into(),
        ..Default::default()
    };
    log.put("u", "JobPostponed", Payload::JobPostponed(postponed));
    let ended = stored::JobEnded {
        previous: first + 3,
        outcome: "cancelled".into(),
        ..Default::default()
    };
    log.put("u", "JobEnded", Payload::JobEnded(ended));
    log.put("", "JobsPaused", Payload::JobsPaused(Default::default()));
    let second = Payload::JobSubmitted(Default::default());
    log.put("u", "JobSubmitted-second", second);
    let started = stored::JobStarted {
        previous: first + 6,
        ..Default::default()
    };
    log.put("u", "JobStarted-second", Payload::JobStarted(started));
    let stop = stored::JobStopRequested {
        previous: first + 7,
        ..Default::default()
    };
    log.put("u", "JobStopRequested", Payload::JobStopRequested(stop));
    log.put(
        "u",
        "JobStepStored",
        Payload::JobStepStored(Default::default()),
    );
}

fn add_workflow(log: &mut Log) {
    let name = || "w".to_owned();
    let job = stored::JobSubmitted {
        name: name(),
        ..Default::default()
    };
    log.put("u", "JobSubmitted-workflow", Payload::JobSubmitted(job));
    let entry = stored::JobEntryRecorded {
        name: name(),
        phase: "end".into(),
        ..Default::default()
    };
    log.put("u", "JobEntryRecorded", Payload::JobEntryRecorded(entry));
    let answer = stored::JobAnswered {
        name: name(),
        ..Default::default()
    };
    log.put("u", "JobAnswered", Payload::JobAnswered(answer));
}
