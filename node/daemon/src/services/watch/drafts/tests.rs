//! The laws of drafts, for generated interleavings of steps, their items, the log and one reader.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proptest::prelude::*;
use prost_types::Any;
use serde_json::{Value, json};
use snakepit_proto::peer::ReadItemsResponse;
use snakepit_proto::session::JobItem;

use super::merge::{ATTEMPTS_MAX, DRAFTS_MAX, Discard, Merge, SAVED_MAX, UNSENT_BYTES_MAX};

const JOBS: usize = 2;
const STEPS: usize = 4;
/// Odd steps emit to this list, which the reader can lose the right to watch.
const GUARDED: &str = "guarded";

/// The numbers are those of a job and of its step.
#[derive(Clone, Copy, Debug)]
enum Action {
    Emit(usize, usize, Emitted),
    Save(usize, usize),
    Fail(usize, usize),
    /// The attempt ends. The next one may rerun any step, as after a retry of the job.
    Crash(usize),
    /// The worker's next items reach its node.
    Deliver(usize, usize),
    Evict(usize, usize),
    /// The node sends a batch of up to this many items.
    Send(usize, usize),
    Receive(usize),
    ReadLog,
    Flush,
    Reconnect,
    Deny,
}

#[derive(Clone, Copy, Debug)]
enum Emitted {
    Text,
    Data,
    /// Text that the worker drops because of congestion.
    Dropped,
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let (job, step) = (0..JOBS, (0..JOBS, 0..STEPS));
    let some = (0..JOBS, 1..6_usize);
    let emit = |what| {
        step.clone()
            .prop_map(move |(job, step)| Action::Emit(job, step, what))
    };
    let action = prop_oneof![
        24 => emit(Emitted::Text),
        4 => emit(Emitted::Data),
        2 => emit(Emitted::Dropped),
        5 => step.clone().prop_map(|(job, step)| Action::Save(job, step)),
        8 => step.clone().prop_map(|(job, step)| Action::Fail(job, step)),
        1 => job.clone().prop_map(Action::Crash),
        16 => some.clone().prop_map(|(job, count)| Action::Deliver(job, count)),
        5 => some.clone().prop_map(|(job, count)| Action::Evict(job, count)),
        16 => some.prop_map(|(job, count)| Action::Send(job, count)),
        18 => job.prop_map(Action::Receive),
        4 => Just(Action::ReadLog),
        12 => Just(Action::Flush),
        1 => Just(Action::Reconnect),
        1 => Just(Action::Deny),
    ];
    proptest::collection::vec(action, 0..400)
}

/// A part's text and data.
type Content = (String, Option<String>);

struct Try {
    id: String,
    /// What it had after each `emit`. No two tries have any of these in common.
    prefixes: Vec<Content>,
}

enum Event {
    Started(String),
    Stopped(String),
    /// The attempt, and the number of the try.
    Saved(String, usize),
}

#[derive(Default)]
struct Attempt {
    call_id: String,
    /// The running try of each step.
    running: BTreeMap<usize, usize>,
    finished: BTreeSet<usize>,
    outbox: VecDeque<Value>,
    buffer: Vec<Value>,
    evicted: usize,
    /// The reader's stream: its next item, and the batches on their way.
    sent: usize,
    batches: VecDeque<ReadItemsResponse>,
}

#[derive(Default)]
struct World {
    tries: Vec<Try>,
    log: Vec<Event>,
    attempts: [Attempt; JOBS],
    is_denied: bool,
    merge: Merge,
    /// How many events the watch has read.
    position: usize,
    followed: BTreeSet<String>,
    /// The reader's drafts by id, the tries whose parts it has, and those that were withdrawn from it.
    drafts: BTreeMap<String, Content>,
    saved: BTreeSet<usize>,
    discarded: BTreeSet<usize>,
}

fn list_of(id: &str) -> &'static str {
    if id.ends_with(['1', '3']) {
        GUARDED
    } else {
        "chat"
    }
}

fn batch(first: usize, items: &[Value], more: bool) -> ReadItemsResponse {
    let item = |json: &Value| JobItem {
        value: Some(Any {
            value: json.to_string().into_bytes(),
            ..Any::default()
        }),
        ..JobItem::default()
    };
    ReadItemsResponse {
        first: first as u64,
        items: items.iter().map(item).collect(),
        more,
        ..ReadItemsResponse::default()
    }
}

impl World {
    fn run(actions: Vec<Action>) -> Self {
        let mut world = Self::default();
        (0..JOBS).for_each(|job| world.start(job));
        actions.into_iter().for_each(|action| world.act(action));
        world
    }

    fn start(&mut self, job: usize) {
        let call_id = format!("attempt-{}", self.log.len());
        self.log.push(Event::Started(call_id.clone()));
        self.attempts[job] = Attempt {
            call_id,
            ..Attempt::default()
        };
    }

    fn stop(&mut self, job: usize) {
        self.log
            .push(Event::Stopped(self.attempts[job].call_id.clone()));
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Emit(job, step, what) => self.emit(job, step, what),
            Action::Save(job, step) | Action::Fail(job, step) => {
                let attempt = &mut self.attempts[job];
                if let Some(number) = attempt.running.remove(&step) {
                    let mut end = "discard";
                    if matches!(action, Action::Save(..)) {
                        end = "saved";
                        attempt.finished.insert(step);
                        self.log.push(Event::Saved(attempt.call_id.clone(), number));
                    }
                    attempt
                        .outbox
                        .push_back(json!({"id": self.tries[number].id, end: true}));
                }
            }
            Action::Crash(job) => {
                self.stop(job);
                self.start(job);
            }
            Action::Deliver(job, count) => {
                let Attempt { outbox, buffer, .. } = &mut self.attempts[job];
                buffer.extend(outbox.drain(..count.min(outbox.len())));
            }
            Action::Evict(job, count) => {
                let attempt = &mut self.attempts[job];
                attempt.evicted = attempt.buffer.len().min(attempt.evicted + count);
            }
            Action::Send(job, count) if self.followed.contains(&self.attempts[job].call_id) => {
                let attempt = &mut self.attempts[job];
                let (first, length) = (attempt.sent.max(attempt.evicted), attempt.buffer.len());
                attempt.sent = length.min(first + count);
                let items = &attempt.buffer[first..attempt.sent];
                attempt
                    .batches
                    .push_back(batch(first, items, attempt.sent < length));
            }
            Action::Send(..) => {}
            Action::Receive(job) => {
                let attempt = &mut self.attempts[job];
                if let Some(batch) = attempt.batches.pop_front() {
                    self.merge.read(&attempt.call_id, &batch);
                }
            }
            Action::ReadLog => self.read_log(self.log.len().min(self.position + 1)),
            Action::Flush => self.flush(),
            Action::Reconnect => self.reconnect(),
            Action::Deny => self.is_denied = true,
        }
    }

    fn check_reader(&self) {
        for id in self.drafts.keys() {
            let number = self.try_of_draft(id);
            assert!(!self.saved.contains(&number), "law 1: {id} is shown twice");
        }
        assert!(
            self.saved.is_disjoint(&self.discarded),
            "law 4: saved text has disappeared"
        );
    }

    fn emit(&mut self, job: usize, step: usize, what: Emitted) {
        let (attempt, id) = (&mut self.attempts[job], format!("{job}-{step}"));
        if attempt.finished.contains(&step) {
            return;
        }
        let number = *attempt.running.entry(step).or_insert_with(|| {
            let (id, prefixes) = (id.clone(), Vec::new());
            self.tries.push(Try { id, prefixes });
            self.tries.len() - 1
        });
        let prefixes = &mut self.tries[number].prefixes;
        let (mut text, mut data) = prefixes.last().cloned().unwrap_or_default();
        let (mut item, word) = (
            json!({"id": id, "n": prefixes.len()}),
            format!("{number}.{} ", prefixes.len()),
        );
        if prefixes.is_empty() {
            item["variable"] = list_of(&id).into();
        }
        if matches!(what, Emitted::Data) {
            item["data"] = json!([word]);
            data = Some(item["data"].to_string());
        } else {
            text += &word;
            item["text"] = word.into();
        }
        prefixes.push((text, data));
        if !matches!(what, Emitted::Dropped) {
            attempt.outbox.push_back(item);
        }
    }

    fn try_of_draft(&self, id: &str) -> usize {
        let draft = &self.drafts[id];
        let found = self
            .tries
            .iter()
            .position(|it| it.id == id && it.prefixes.contains(draft));
        found.unwrap_or_else(|| panic!("law 1: {draft:?} is no prefix of a try"))
    }

    fn is_hidden(&self, id: &str) -> bool {
        self.is_denied && list_of(id) == GUARDED
    }

    fn read_log(&mut self, end: usize) {
        for position in std::mem::replace(&mut self.position, end)..end {
            match &self.log[position] {
                Event::Started(call_id) => {
                    assert!(self.merge.begin(call_id));
                    self.followed.insert(call_id.clone());
                }
                Event::Stopped(call_id) => {
                    let discards = self.merge.end(call_id);
                    self.discard(discards);
                }
                Event::Saved(_, number) if self.is_hidden(&self.tries[*number].id) => {}
                Event::Saved(call_id, number) => {
                    let id = &self.tries[*number].id;
                    self.merge.save(call_id, id);
                    self.drafts.remove(id);
                    self.saved.insert(*number);
                }
            }
            self.check_reader();
        }
    }

    fn discard(&mut self, discards: Vec<Discard>) {
        for Discard { name, id } in discards {
            assert_eq!(name, list_of(&id));
            self.discarded.insert(self.try_of_draft(&id));
            self.drafts.remove(&id);
        }
    }

    fn flush(&mut self) {
        if !self.merge.is_due() {
            return;
        }
        self.read_log(self.log.len());
        let hidden = self.merge.hide(|_, name| self.is_denied && name == GUARDED);
        self.discard(hidden);
        let (discards, pieces) = self.merge.flush();
        self.discard(discards);
        for piece in pieces {
            let (text, data) = self.drafts.entry(piece.id).or_default();
            *text += &piece.text;
            *data = piece.data.or(data.take());
        }
        self.check_reader();
        assert!(!self.merge.is_due());
        assert!(!self.drafts.keys().any(|id| self.is_hidden(id)), "law 7");
    }

    /// The new watch only learns of the saved parts that their workers haven't reported yet.
    fn reconnect(&mut self) {
        self.read_log(self.log.len());
        self.merge = Merge::default();
        self.drafts.clear();
        for (job, attempt) in self.attempts.iter_mut().enumerate() {
            attempt.sent = 0;
            attempt.batches.clear();
            self.merge.begin(&attempt.call_id);
            for id in attempt.finished.iter().map(|step| format!("{job}-{step}")) {
                if attempt.outbox.contains(&json!({"id": id, "saved": true})) {
                    self.merge.save(&attempt.call_id, &id);
                }
            }
        }
    }

    /// Lets everything arrive that is on its way.
    fn settle(&mut self) {
        self.read_log(self.log.len());
        for job in 0..JOBS {
            self.act(Action::Deliver(job, 1_000));
            self.act(Action::Send(job, 1_000));
            while !self.attempts[job].batches.is_empty() {
                self.act(Action::Receive(job));
            }
        }
        self.act(Action::Flush);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn drafts_are_prefixes_and_end_with_their_attempts(actions in actions()) {
        let mut world = World::run(actions);
        (0..JOBS).for_each(|job| world.stop(job));
        world.settle();
        assert_eq!(world.drafts, BTreeMap::new(), "law 3");
        assert!(!world.merge.has_attempts() && !world.merge.has_drafts(), "law 8");
    }

    #[test]
    fn without_losses_a_reader_gets_all_of_the_running_tries(mut actions in actions()) {
        actions.retain(|it| !matches!(it, Action::Emit(.., Emitted::Dropped) | Action::Evict(..) | Action::Deny));
        let mut world = World::run(actions);
        world.settle();
        let running = world.attempts.iter().flat_map(|it| it.running.values());
        let running = running.map(|number| &world.tries[*number]);
        let whole = running.map(|it| (it.id.clone(), it.prefixes.last().unwrap().clone()));
        assert_eq!(world.drafts, whole.collect());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn unsent_text_is_bounded_and_stays_a_prefix(sizes in proptest::collection::vec((0..3_usize, 0..900_000_usize), 8..20)) {
        let (mut merge, mut texts) = (Merge::default(), BTreeMap::<String, Vec<String>>::new());
        merge.begin("a");
        for (number, (id, size)) in sizes.into_iter().enumerate() {
            let (id, text) = (id.to_string(), format!("{number} {}", "x".repeat(size)));
            let emitted = texts.entry(id.clone()).or_default();
            let item = json!({"id": id, "n": emitted.len(), "variable": "chat", "text": text});
            emitted.push(text);
            merge.read("a", &batch(number, &[item], false));
            assert!(merge.unsent_bytes() <= UNSENT_BYTES_MAX, "law 8");
        }
        for piece in merge.flush().1 {
            assert!(texts[&piece.id].concat().starts_with(&piece.text));
        }
        assert_eq!(merge.unsent_bytes(), 0);
    }
}

fn opening(id: usize) -> Value {
    json!({"id": id.to_string(), "n": 0, "variable": "chat", "text": "x"})
}

#[test]
fn attempts_and_drafts_are_bounded() {
    let mut merge = Merge::default();
    let followed = (0..2 * ATTEMPTS_MAX).filter(|number| merge.begin(&number.to_string()));
    assert_eq!(followed.count(), ATTEMPTS_MAX);
    let items: Vec<_> = (0..=DRAFTS_MAX).map(opening).collect();
    merge.read("0", &batch(0, &items, false));
    assert_eq!(merge.flush().1.len(), DRAFTS_MAX);
}

#[test]
fn an_attempt_with_too_many_saved_parts_shows_none_of_them_again() {
    let mut merge = Merge::default();
    merge.begin("a");
    (0..=SAVED_MAX).for_each(|id| merge.save("a", &id.to_string()));
    merge.read("a", &batch(0, &[opening(0), opening(SAVED_MAX)], false));
    assert!(!merge.has_drafts());
}

#[test]
fn malformed_items_and_those_for_the_draft_of_another_attempt_are_ignored() {
    let mut merge = Merge::default();
    assert!(merge.begin("a") && merge.begin("b"));
    merge.read("a", &batch(0, &[opening(1)], false));
    let items = [
        json!("text"),
        json!({"id": "2", "n": 0, "text": "no variable"}),
        opening(1),
        json!({"id": "1", "n": 1, "text": "y"}),
        json!({"id": "1", "discard": true}),
    ];
    merge.read("b", &batch(0, &items, false));
    let texts: Vec<_> = merge
        .flush()
        .1
        .into_iter()
        .map(|piece| piece.text)
        .collect();
    assert_eq!(texts, ["x"]);
}

#[test]
fn a_gap_never_joins_two_tries() {
    let mut merge = Merge::default();
    merge.begin("a");
    merge.read("a", &batch(0, &[opening(1)], false));
    assert_eq!(merge.flush().1.len(), 1);
    // The first try's discard and the second try's first item were evicted.
    merge.read(
        "a",
        &batch(3, &[json!({"id": "1", "n": 1, "text": "y"})], false),
    );
    assert!(!merge.is_due());
}
