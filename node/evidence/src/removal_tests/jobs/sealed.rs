//! The jobs that stay for sealed workflows, whose journals show only the kind of each operation.

use snakepit_machine::stored::JobEntryRecorded;
use snakepit_machine::{Body, PutSubject};

use super::{Script, names, rewritten};
use crate::removal_tests::job_life::*;
use crate::removal_tests::life::{create, delete};

const SEALED: &str = "sealed:e";

/// Start a sealed workflow, and return a function that appends an entry: its kind, operation, phase and start.
fn sealed_workflow<'a>(it: &'a Script<'_>) -> impl Fn(&str, &str, &str, u32) + 'a {
    let (name, key_id) = ("eve".into(), "0".repeat(32));
    it.send(Body::PutSubject(PutSubject { name, key_id }));
    it.send(create(SEALED, 365 * DAY_MS, "eve"));
    it.running(SEALED, job("reader"), |_| Vec::new());
    move |kind, operation, phase, start| {
        let row = it.row(SEALED, "reader");
        let mut body = append(it.state, &row, JobEntryRecorded::default());
        body.entries[0] = JobEntryRecorded {
            kind: kind.into(),
            operation: operation.into(),
            phase: phase.into(),
            start,
            outcome: if phase == "start" { "" } else { "ok" }.into(),
            state: b"ciphertext".to_vec(),
            ..Default::default()
        };
        it.send_as(row.attempt_id().unwrap(), Body::AppendJournal(body));
    }
}

/// The jobs that stay for a sealed workflow, and the number of removed ones.
async fn kept_for_sealed(write: impl FnOnce(&mut Script<'_>)) -> (String, u64) {
    let (_, rewrite) = rewritten(write).await;
    let kept = rewrite.kept.finished_jobs;
    (names(&kept.sealed_reads), rewrite.removed.jobs)
}

#[tokio::test]
async fn a_sealed_workflow_keeps_the_stored_jobs_that_it_can_have_named() {
    let kept = kept_for_sealed(|it| {
        // Each of these begins an epoch, so the first is no longer stored.
        for name in ["expired", "stored", "renewed"] {
            it.now_ms += 8 * DAY_MS;
            it.cancelled(JOBS, job(name));
        }
        let record = sealed_workflow(it);
        record("session", "status", "end", 0);
        it.cancelled(JOBS, job("renewed"));
        it.cancelled(JOBS, job("later"));
        record("step", "charge", "start", 0);
        record("session", "get", "end", 0);
    });
    assert_eq!(kept.await, ("stored renewed".into(), 3));
}

#[tokio::test]
async fn a_sealed_request_can_name_a_job_until_its_first_response() {
    for (kind, operation) in [("relay", "submit"), ("step", "result"), ("step", "cancel")] {
        let kept = kept_for_sealed(|it| {
            let record = sealed_workflow(it);
            record(kind, operation, "start", 0);
            it.cancelled(JOBS, job("raced"));
            record(kind, operation, "retry", 1);
            it.cancelled(JOBS, job("later"));
            record(kind, operation, "end", 1);
        });
        assert_eq!(kept.await, ("raced".into(), 1));
    }
    let kept = kept_for_sealed(|it| {
        sealed_workflow(it)("step", "stop", "start", 0);
        it.cancelled(JOBS, job("raced"));
    });
    assert_eq!(kept.await, ("raced".into(), 0));
}

#[tokio::test]
async fn a_sealed_workflow_that_is_gone_or_names_no_jobs_keeps_none() {
    for (operation, is_deleted) in [("get", false), ("status", true)] {
        let kept = kept_for_sealed(|it| {
            it.cancelled(JOBS, job("unrelated"));
            sealed_workflow(it)("session", operation, "end", 0);
            if is_deleted {
                it.send(cancel(SEALED, "reader"));
                it.send(delete(SEALED));
            }
        });
        assert_eq!(kept.await, (String::new(), 1));
    }
}
