use futures_util::{FutureExt as _, StreamExt as _};
use prost_types::Any;

use super::*;

const RUN_BYTES_MAX: usize = 4 << 20;
const NODE_BYTES_MAX: usize = 32 << 20;

fn small_buffers() -> Arc<ItemBuffers> {
    let mut settings = Settings::default();
    settings.jobs.stream_bytes_max = RUN_BYTES_MAX;
    settings.jobs.stream_total_bytes_max = NODE_BYTES_MAX;
    ItemBuffers::new(&settings)
}

fn begin(buffers: &Arc<ItemBuffers>, id: &str, run: u32) -> RunGuard {
    let call = ToolCall {
        call_id: id.into(),
        ..ToolCall::default()
    };
    buffers.begin(&call, run, true, false)
}

#[test]
fn the_items_of_an_erased_subject_are_dropped() {
    let buffers = small_buffers();
    let sessions = ["sealed:erased", "sealed:kept", "plain"];
    let runs = sessions.map(|id| {
        let mut call = ToolCall {
            call_id: id.into(),
            ..ToolCall::default()
        };
        call.request.session_id = id.into();
        let run = buffers.begin(&call, 0, true, false);
        push(&run, 1, "a");
        run
    });
    buffers
        .drop_sealed_unless(|id| Ok(id == "sealed:kept"))
        .unwrap();
    runs.iter().for_each(|run| push(run, 2, "b"));
    let texts = sessions.map(|id| reader(&buffers, id)().remove(0).2);
    assert_eq!(texts, ["", "ab", "ab"]);
}

fn push(run: &RunGuard, number: u64, text: &str) {
    run.sink.push(&Progress {
        number,
        value: Some(Any {
            type_url: "string".into(),
            value: text.into(),
        }),
        ..Progress::default()
    });
}

/// Returns the batches that are ready: their run, their first number, and their joined items.
fn reader(buffers: &Arc<ItemBuffers>, id: &str) -> impl FnMut() -> Vec<(u32, u64, String)> + use<> {
    let request = ReadItemsRequest {
        call_id: id.into(),
        ..ReadItemsRequest::default()
    };
    let mut batches = buffers.read(request).boxed();
    move || {
        let ready = std::iter::from_fn(|| batches.next().now_or_never().flatten());
        let shown = ready.map(|batch| {
            let values = batch.items.into_iter().filter_map(|item| item.value);
            let text = String::from_utf8(values.flat_map(|any| any.value).collect());
            (batch.run, batch.first, text.unwrap())
        });
        shown.collect()
    }
}

#[test]
fn a_reader_sees_missing_numbers_and_new_runs() {
    let buffers = small_buffers();
    let mut read = reader(&buffers, "a");
    assert_eq!(read(), [(0, 0, String::new())]);
    let first = begin(&buffers, "a", 0);
    for (number, text) in [(1, "a"), (2, "b"), (2, "x"), (4, "d")] {
        push(&first, number, text);
    }
    assert_eq!(read(), [(0, 0, "ab".into()), (0, 3, "d".into())]);
    push(&first, 5, &"x".repeat(RUN_BYTES_MAX + 1));
    assert_eq!(read(), [(0, 5, String::new())]);
    let second = begin(&buffers, "a", 1);
    push(&first, 6, "stale");
    push(&second, 1, "new");
    assert_eq!(read(), [(1, 0, "new".into())]);
    drop(read);
    assert!(buffers.0.locked().readers.is_empty());
}

#[test]
fn an_item_can_carry_the_values_of_earlier_ones() {
    let buffers = small_buffers();
    let (run, mut read) = (begin(&buffers, "a", 0), reader(&buffers, "a"));
    let push_with = |number, earlier: &[&'static str], last: &str| {
        run.sink.push(&Progress {
            number,
            value: Some(Any {
                type_url: "string".into(),
                value: last.into(),
            }),
            earlier_values: earlier.iter().map(|text| (*text).into()).collect(),
            ..Progress::default()
        });
    };
    // More values than numbers, then a run, one that overlaps it, and one after a gap.
    push_with(1, &["x"], "x");
    push_with(3, &["a", "b"], "c");
    push_with(5, &["x", "d"], "e");
    push_with(8, &["g"], "h");
    assert_eq!(read(), [(0, 0, "abcde".into()), (0, 6, "gh".into())]);
}

#[test]
fn large_runs_lose_their_oldest_items_before_small_ones_are_dropped() {
    let buffers = small_buffers();
    let small = begin(&buffers, "small", 0);
    push(&small, 1, "kept");
    let text = "x".repeat(512 << 10);
    let large = (0..10).map(|id| begin(&buffers, &id.to_string(), 0));
    for run in &large.collect::<Vec<_>>() {
        (1..=10).for_each(|number| push(run, number, &text));
        assert!(buffers.0.locked().runs[&run.sink.id].bytes <= RUN_BYTES_MAX);
    }
    assert!(buffers.0.locked().bytes <= NODE_BYTES_MAX);
    assert_eq!(reader(&buffers, "small")(), [(0, 0, "kept".into())]);
    let numbers = Vec::from_iter(reader(&buffers, "0")().into_iter().map(|batch| batch.1));
    assert!(numbers[0] > 0 && numbers == Vec::from_iter(numbers[0]..10));
}

#[test]
fn a_full_node_drops_finished_runs_before_it_trims_a_running_one() {
    let buffers = small_buffers();
    let text = "x".repeat(128 << 10);
    for id in 0..NODE_BYTES_MAX / text.len() {
        push(&begin(&buffers, &id.to_string(), 0), 1, &text);
    }
    let running = begin(&buffers, "running", 0);
    (1..=10).for_each(|number| push(&running, number, &text));
    assert!(buffers.0.locked().bytes <= NODE_BYTES_MAX);
    let batches = reader(&buffers, "running")();
    assert!(batches.iter().map(|batch| batch.1).eq(0..10));
}

#[test]
fn items_expire_after_their_run() {
    let buffers = small_buffers();
    push(&begin(&buffers, "old", 0), 1, "gone");
    let running = begin(&buffers, "running", 0);
    push(&running, 1, "kept");
    buffers.0.locked().expire(Instant::now() + RETENTION);
    assert_eq!(reader(&buffers, "old")(), [(0, 0, String::new())]);
    assert_eq!(reader(&buffers, "running")(), [(0, 0, "kept".into())]);
}

#[test]
fn a_workflow_has_streamed_if_it_has_sent_text_to_a_reader() {
    let (text, data) = (r#"{"id":"a","text":"Hel"}"#, r#"{"id":"a","data":1}"#);
    for (item, is_read, expected) in [
        (text, true, Some(true)),
        (text, false, Some(false)),
        (data, true, None),
        (data, false, Some(false)),
    ] {
        let buffers = small_buffers();
        let _reader = is_read.then(|| reader(&buffers, ""));
        let run = buffers.begin(&ToolCall::default(), 0, false, true);
        push(&run, 1, item);
        assert_eq!(run.has_streamed(), expected, "{item}, {is_read}");
    }
}
