//! Bounds the work of one check. Unions of recursive types can take exponential time, and references can form cycles.
//!
//! `jsonschema` can't be interrupted. So once the budget is exhausted, all values look empty to it, it follows no more
//! references, and its result is discarded. The budget is thread-local, because `jsonschema` passes no context to
//! callbacks.

use std::cell::{Cell, RefCell};
use std::sync::Weak;

/// The step and stack limits for a check that runs inline on an async thread.
const QUICK_STEPS: u64 = 4_000;
const QUICK_STACK_BYTES_MAX: usize = 128 << 10;
/// The step limit for a check on a dedicated thread: a base amount, plus more per byte of arguments.
const STEPS: u64 = 1_000_000;
const STEPS_PER_BYTE: u64 = 64;
/// The stack limit for a check on a dedicated thread. The thread itself needs some headroom beyond it.
pub const STACK_BYTES_MAX: usize = 2 << 20;
/// Reading this many bytes costs one step.
const STEP_BYTES: u64 = 32;
/// The limit on a string's length times its pattern's width, because a regex match can't be interrupted either.
const MATCH_WORK_MAX: u64 = 1 << 33;
/// Maximum number of errors that `jsonschema` may create. A union keeps the errors of all its branches.
const ERRORS_MAX: u32 = 200;
/// How often a check tests whether its caller is still waiting, in steps.
const CANCEL_CHECK_STEPS: u64 = 1 << 10;

/// How much work a check may do.
#[derive(Debug)]
pub enum Budget {
    /// Little enough to run inline on the request's thread.
    Quick,
    /// An amount that scales with the arguments, for a dedicated thread.
    Full {
        /// The size of the arguments, in bytes.
        bytes: usize,
        /// The check is abandoned once this is dropped.
        caller: Weak<()>,
    },
}

struct State {
    /// The remaining steps; 0 once the budget is exhausted.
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
    /// Runs a check, and returns `None` if it exhausts the budget. `name_width` is the total width of the schema's
    /// `patternProperties` patterns.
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

/// Spends steps. Like most functions below, this returns whether the check may continue.
pub(super) fn spend(steps: u64) -> bool {
    STATE.with(|state| {
        let before = state.steps.get();
        let mut after = before.saturating_sub(steps);
        if before / CANCEL_CHECK_STEPS != after / CANCEL_CHECK_STEPS
            && (state.caller.borrow().as_ref()).is_some_and(|caller| caller.strong_count() == 0)
        {
            after = 0;
        }
        state.steps.set(after);
        after > 0
    })
}

/// Charges for reading `bytes` of text.
pub fn read(bytes: usize) -> bool {
    spend(1 + bytes as u64 / STEP_BYTES)
}

/// Charges for a step that may recurse, and checks the stack depth.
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

/// Charges for matching `bytes` of text against a pattern of this width.
pub(super) fn matching(bytes: usize, width: u64) -> bool {
    let work = width.saturating_mul(bytes as u64 + 1);
    match work {
        _ if is_quick() => spend(work / STEP_BYTES),
        // Width is a worst case that most patterns never reach, so leave the limit to the caller's timeout.
        ..=MATCH_WORK_MAX => has_caller() && read(bytes),
        _ => end(),
    }
}

/// Charges for a match with the backtracking engine, which never runs inline.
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

/// Charges for matching an object key against the schema's `patternProperties`.
pub(super) fn name(bytes: usize) -> bool {
    match STATE.with(|state| state.name_width.get()) {
        0 => true,
        width => matching(bytes, width),
    }
}

/// Counts an error that `jsonschema` created, and exhausts the budget if there are too many.
pub(super) fn error() {
    if STATE.with(|state| state.errors.replace(state.errors.get() + 1)) >= ERRORS_MAX {
        end();
    }
}
