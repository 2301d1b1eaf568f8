//! Limits the work of one check. Unions of recursive types can take exponential time, and references can make a circle.
//!
//! The crate `jsonschema` cannot be interrupted. So after the end of the budget, all values look empty to it, it follows
//! no more references, and its answer is dropped. The budget belongs to the thread, because the crate passes no context on.

use std::cell::{Cell, RefCell};
use std::sync::Weak;

/// Steps of a check that runs between the other tasks of a thread.
const QUICK_STEPS: u64 = 4_000;
const QUICK_STACK_BYTES_MAX: usize = 128 << 10;
/// Steps of a check on its own thread, and further ones for each byte of the arguments.
const STEPS: u64 = 1_000_000;
const STEPS_PER_BYTE: u64 = 64;
/// The stack that such a check may use. Its thread needs some more.
pub const STACK_BYTES_MAX: usize = 2 << 20;
/// Reading this number of bytes is a step.
const STEP_BYTES: u64 = 32;
/// Maximum of the length of a text times the width of its pattern. A match cannot be interrupted either.
const MATCH_WORK_MAX: u64 = 1 << 33;
/// Maximum number of errors that the crate may make. Unions keep all errors of their choices.
const ERRORS_MAX: u32 = 200;
/// Number of steps after which a check looks whether its caller still waits.
const LOOK_STEPS: u64 = 1 << 10;

/// How much a check may do.
#[derive(Debug)]
pub enum Budget {
    /// Small enough to run on the thread of the request.
    Quick,
    /// For arguments of this size, as long as the caller lives.
    Full {
        /// The size of the arguments.
        bytes: usize,
        /// The check is abandoned once this is dropped.
        caller: Weak<()>,
    },
}

struct State {
    /// 0 if the budget has ended.
    steps: Cell<u64>,
    errors: Cell<u32>,
    stack_start: Cell<usize>,
    name_width: Cell<u64>,
    /// `None` in a quick check.
    caller: RefCell<Option<Weak<()>>>,
}

thread_local! {
    static STATE: State = const {
        State {
            steps: Cell::new(0),
            errors: Cell::new(0),
            stack_start: Cell::new(0),
            name_width: Cell::new(0),
            caller: RefCell::new(None),
        }
    };
}

impl Budget {
    /// Run a check. Returns `None` if it needs more. `name_width` is that of its schema.
    pub fn run<T>(self, name_width: u64, check: impl FnOnce() -> T) -> Option<T> {
        let (steps, caller) = match self {
            Self::Quick => (QUICK_STEPS, None),
            Self::Full { bytes, caller } => (STEPS + STEPS_PER_BYTE * bytes as u64, Some(caller)),
        };
        STATE.with(|state| {
            state.steps.set(steps);
            state.errors.set(0);
            state.stack_start.set(stack_position());
            state.name_width.set(name_width);
            state.caller.replace(caller);
        });
        let result = check();
        STATE.with(|state| state.steps.take() > 0).then_some(result)
    }
}

fn stack_position() -> usize {
    let local = 0_u8;
    std::ptr::from_ref(std::hint::black_box(&local)).addr()
}

fn is_quick() -> bool {
    STATE.with(|state| state.caller.borrow().is_none())
}

fn end() -> bool {
    STATE.with(|state| state.steps.set(0));
    false
}

/// Take steps. Like the functions below, it returns whether the check may go on.
pub(super) fn spend(steps: u64) -> bool {
    STATE.with(|state| {
        let before = state.steps.get();
        let mut after = before.saturating_sub(steps);
        if before / LOOK_STEPS != after / LOOK_STEPS
            && (state.caller.borrow().as_ref()).is_some_and(|caller| caller.strong_count() == 0)
        {
            after = 0;
        }
        state.steps.set(after);
        after > 0
    })
}

/// Read a text of this length.
pub fn read(bytes: usize) -> bool {
    spend(1 + bytes as u64 / STEP_BYTES)
}

/// Take a step that can lead to a deeper one.
pub(super) fn step() -> bool {
    let bytes_max = match is_quick() {
        true => QUICK_STACK_BYTES_MAX,
        false => STACK_BYTES_MAX,
    };
    let start = STATE.with(|state| state.stack_start.get());
    match start.abs_diff(stack_position()) <= bytes_max {
        true => spend(1),
        false => end(),
    }
}

/// Match a text against a pattern of this width.
pub(super) fn matching(bytes: usize, width: u64) -> bool {
    let work = width.saturating_mul(bytes as u64 + 1);
    match work {
        _ if is_quick() => spend(work / STEP_BYTES),
        // Most patterns are much faster than their width says, so the time limit of the caller decides.
        ..=MATCH_WORK_MAX => has_caller() && read(bytes),
        _ => end(),
    }
}

/// Match a text against a pattern that tries one way after the other.
pub(super) fn backtracking(bytes: usize) -> bool {
    match is_quick() {
        true => end(),
        false => has_caller() && read(bytes),
    }
}

fn has_caller() -> bool {
    let is_alive = |caller: &Weak<()>| caller.strong_count() > 0;
    STATE.with(|state| state.caller.borrow().as_ref().is_some_and(is_alive)) || end()
}

/// Match a key of a map against the patterns for names.
pub(super) fn name(bytes: usize) -> bool {
    match STATE.with(|state| state.name_width.get()) {
        0 => true,
        width => matching(bytes, width),
    }
}

/// Count an error of the crate.
pub(super) fn error() {
    if STATE.with(|state| state.errors.replace(state.errors.get() + 1)) >= ERRORS_MAX {
        end();
    }
}
