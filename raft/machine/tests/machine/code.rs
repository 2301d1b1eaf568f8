//! Code identity in the labels of workers.

use snakepit_machine::{Body, CallRecord, EndCall, Payload, WorkerLabel};

use crate::support::*;

const LABEL: WorkerLabel<'static> = WorkerLabel {
    worker: "w",
    code: "0123456789ab",
    tool_version: "2.1",
};

#[test]
fn events_get_the_parts_of_a_label() {
    let end = Body::EndCall(EndCall {
        worker: LABEL.encode(),
        ..call_end("s", "c")
    });
    let records = record(vec![CallRecord {
        worker: LABEL.encode(),
        ..call_record("c")
    }]);
    for body in [end, records] {
        let mut command = command("", body);
        command.origin.worker = LABEL.encode();
        let event = Machine::with_session("s")
            .step(T0, &command)
            .events
            .remove(0);
        let cause = &event.cause;
        assert_eq!(
            [&cause.worker, &cause.code, &cause.tool_version],
            ["w", LABEL.code, LABEL.tool_version]
        );
        let call = event.payload.calls()[0];
        assert_eq!([call.worker, call.code], ["w", LABEL.code]);
        if let Payload::CallEnded(end) = &event.payload {
            assert_eq!(end.tool_version, LABEL.tool_version);
        }
    }
}

#[test]
fn texts_of_workers_cannot_change_the_parts_of_a_label() {
    // The node appends a number to the id that an offering process has chosen.
    let id = format!("{}-7", LABEL.encode());
    let plain = WorkerLabel {
        worker: &id,
        ..WorkerLabel::default()
    };
    assert_eq!(WorkerLabel::parse(&id), plain);
    let odd = WorkerLabel {
        code: "NOT A CODE\0\0",
        tool_version: "1\0ba9876543210\0x",
        ..plain
    };
    let expected = WorkerLabel {
        tool_version: "1",
        ..plain
    };
    assert_eq!(WorkerLabel::parse(&odd.encode()), expected);
}
