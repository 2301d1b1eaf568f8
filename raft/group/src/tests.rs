//! Tests of the queue and the intake.

use std::collections::BTreeMap;
use std::sync::{Arc, Barrier};

use snakepit_machine::{
    Answer, Body, Command, CreateSession, DeleteSession, Origin, Rejection, TouchSession,
};
use tokio::sync::mpsc;

use crate::ProposeError;
use crate::propose::proposer::refuse_unsupported;
use crate::propose::queue::{CommandBatch, Intake, Stage};

fn command(request_id: &str) -> Command {
    Command {
        origin: Origin {
            request_id: request_id.into(),
            ..Origin::default()
        },
        body: Body::DeleteSession(DeleteSession {
            session_id: "s".into(),
            force: false,
        }),
    }
}

fn intake(batches_max: usize, bytes_max: usize) -> (Intake, mpsc::Receiver<CommandBatch>) {
    let (sender, queue) = mpsc::channel(batches_max);
    (Intake::new(sender, bytes_max), queue)
}

#[test]
fn a_batch_is_either_sent_or_cancelled() {
    let sent = Stage::default();
    assert!(sent.mark_sent());
    assert!(!sent.cancel());
    assert!(sent.mark_sent(), "it may be sent again");

    let cancelled = Stage::default();
    assert!(cancelled.cancel());
    assert!(!cancelled.clone().mark_sent());
    assert!(cancelled.cancel());
}

#[test]
fn a_failed_attempt_can_be_cancelled_unless_the_batch_is_in_doubt() {
    let not_done = Stage::default();
    assert!(not_done.mark_sent());
    not_done.mark_not_done();
    assert!(not_done.cancel());
    assert!(!not_done.mark_sent());
    not_done.mark_not_done();
    assert!(!not_done.mark_sent(), "a cancelled batch stays cancelled");

    let in_doubt = Stage::default();
    assert!(in_doubt.mark_sent());
    in_doubt.mark_in_doubt();
    assert!(in_doubt.mark_sent());
    in_doubt.mark_not_done();
    assert!(!in_doubt.cancel());
}

#[test]
fn exactly_one_of_sending_and_cancelling_succeeds() {
    for _ in 0..2_000 {
        let stage = Stage::default();
        let start = Arc::new(Barrier::new(2));
        let sender = std::thread::spawn({
            let (stage, start) = (stage.clone(), start.clone());
            move || {
                start.wait();
                stage.mark_sent()
            }
        });
        start.wait();
        let cancelled = stage.cancel();
        assert_ne!(sender.join().unwrap(), cancelled);
    }
}

#[tokio::test]
async fn the_queue_limits_the_number_of_writes() {
    let (intake, mut queue) = intake(2, 1_000);
    let _first = intake.enqueue(vec![command("")], 10, false).unwrap();
    let _second = intake.enqueue(vec![command("")], 10, false).unwrap();
    let refused = intake.enqueue(vec![command("")], 10, false).unwrap_err();
    assert_eq!(
        refused,
        ProposeError::Exhausted(Rejection::exhausted(
            "2 writes are waiting, the limit propose_queue_max; hint: back off and retry"
        ))
    );
    assert!(!refused.maybe_done());
    queue.recv().await.unwrap().answer(Ok((1, Vec::new())));
    intake.enqueue(vec![command("")], 10, false).unwrap();
}

#[tokio::test]
async fn the_queue_limits_bytes_until_writes_are_answered() {
    let (intake, mut queue) = intake(100, 1_000);
    let (first, _) = intake.enqueue(vec![command("")], 600, false).unwrap();
    let refused = || {
        ProposeError::Exhausted(Rejection::exhausted(
            "the waiting writes have reached 1000 bytes, the limit propose_queue_bytes_max; hint: back off and retry",
        ))
    };
    assert_eq!(
        intake.enqueue(vec![command("")], 401, false).unwrap_err(),
        refused()
    );
    let _second = intake.enqueue(vec![command("")], 400, false).unwrap();
    assert_eq!(
        intake.enqueue(vec![command("")], 0, false).unwrap_err(),
        refused(),
        "each write counts at least one byte"
    );

    // The bytes stay in use until the write is answered, not only until it leaves the queue.
    let batch = queue.recv().await.unwrap();
    assert_eq!(
        intake.enqueue(vec![command("")], 600, false).unwrap_err(),
        refused()
    );
    batch.answer(Ok((7, Vec::new())));
    assert_eq!(first.await.unwrap(), Ok((7, Vec::new())));
    intake.enqueue(vec![command("")], 600, false).unwrap();
}

#[tokio::test]
async fn a_write_larger_than_the_queue_is_accepted_alone() {
    let (intake, mut queue) = intake(100, 1_000);
    let _large = intake.enqueue(vec![command("")], 5_000, false).unwrap();
    assert!(intake.enqueue(vec![command("")], 1, false).is_err());
    queue.recv().await.unwrap().answer(Ok((1, Vec::new())));
    intake.enqueue(vec![command("")], 1, false).unwrap();
}

#[tokio::test]
async fn a_refused_write_releases_its_bytes() {
    let (intake, mut queue) = intake(1, 1_000);
    let _first = intake.enqueue(vec![command("")], 10, false).unwrap();
    for _ in 0..5 {
        assert!(intake.enqueue(vec![command("")], 900, false).is_err());
    }
    queue.recv().await.unwrap().answer(Ok((1, Vec::new())));
    intake.enqueue(vec![command("")], 1_000, false).unwrap();
}

#[tokio::test]
async fn commands_that_need_space_are_refused_one_by_one() {
    let create = |session_id: &str, is_repeat: bool| Command {
        origin: Origin {
            is_repeat,
            ..Origin::default()
        },
        body: Body::CreateSession(CreateSession {
            session_id: session_id.into(),
            metadata: BTreeMap::new(),
            ttl_ms: 1_000,
            config: Default::default(),
            subject: String::new(),
        }),
    };
    let (intake, mut queue) = intake(10, 1_000);
    // The second create may have taken effect earlier, so a refusal would be wrong.
    let commands = vec![
        create("a", false),
        command(""),
        create("b", true),
        create("c", false),
    ];
    let (result, _) = intake.enqueue(commands, 10, true).unwrap();
    let batch = queue.recv().await.unwrap();
    let batch = batch.refuse_without_space("full").unwrap();
    assert_eq!(batch.commands, [command(""), create("b", true)]);
    let done = Ok(Answer::Done { existed: true });
    batch.answer(Ok((7, vec![done.clone(), done.clone()])));
    let refused = Err(Rejection::exhausted("full"));
    let outcomes = vec![refused.clone(), done.clone(), done, refused];
    assert_eq!(result.await.unwrap(), Ok((7, outcomes)));

    let commands = vec![create("a", false), create("b", false)];
    let (result, _) = intake.enqueue(commands, 10, true).unwrap();
    let batch = queue.recv().await.unwrap();
    assert!(batch.refuse_without_space("full").is_none());
    let refused = ProposeError::Exhausted(Rejection::exhausted("full"));
    assert_eq!(result.await.unwrap(), Err(refused));
}

#[tokio::test]
async fn a_closed_queue_means_that_the_node_is_stopping() {
    let (intake, mut queue) = intake(10, 1_000);
    queue.close();
    assert_eq!(
        intake.enqueue(vec![command("")], 10, false).unwrap_err(),
        ProposeError::Stopping
    );
}

#[tokio::test]
async fn a_dropped_batch_is_not_done_before_sending_and_unknown_after() {
    let (intake, mut queue) = intake(10, 1_000);
    let (answer, _) = intake.enqueue(vec![command("")], 10, true).unwrap();
    drop(queue.recv().await.unwrap());
    assert_eq!(answer.await.unwrap(), Err(ProposeError::Stopping));

    let (answer, stage) = intake.enqueue(vec![command("")], 10, true).unwrap();
    let batch = queue.recv().await.unwrap();
    assert!(batch.stage.mark_sent());
    drop(batch);
    assert!(answer.await.unwrap().unwrap_err().maybe_done());
    assert!(!stage.cancel());
}

#[tokio::test]
async fn commands_with_a_request_id_or_a_harmless_effect_are_repeatable() {
    let (intake, mut queue) = intake(10, 1_000);
    let touch = Command {
        origin: Origin::default(),
        body: Body::TouchSession(TouchSession {
            session_id: "s".into(),
        }),
    };
    let cases = [
        (vec![command("r")], true),
        (vec![command("")], false),
        (vec![touch.clone()], true),
        (vec![command("r"), touch], true),
        (vec![command("r"), command("")], false),
    ];
    for (commands, is_repeatable) in cases {
        let _answer = intake.enqueue(commands, 10, false).unwrap();
        assert_eq!(queue.recv().await.unwrap().is_repeatable(), is_repeatable);
    }
}

#[tokio::test]
async fn a_command_that_a_member_does_not_know_is_refused() {
    let (intake, mut queue) = intake(10, 1_000);
    let (new, _) = intake.enqueue(vec![command("a")], 10, false).unwrap();
    let (in_doubt, stage) = intake.enqueue(vec![command("b")], 10, false).unwrap();
    assert!(stage.mark_sent());
    stage.mark_in_doubt();
    let batches = vec![queue.recv().await.unwrap(), queue.recv().await.unwrap()];
    let batches = refuse_unsupported(batches, 16);
    assert_eq!(batches.len(), 2, "version 16 knows the command");
    assert!(refuse_unsupported(batches, 15).is_empty());
    let error = new.await.unwrap().unwrap_err();
    assert!(matches!(error, ProposeError::Unsupported(_)), "{error}");
    assert!(!error.maybe_done());
    assert!(in_doubt.await.unwrap().unwrap_err().maybe_done());
}
