//! Counts how often an input has been lost with its worker. Clients retry lost calls too, so the count must outlast a call.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use snakepit_pool::ToolCall;

use crate::locks::Locked as _;
use crate::peers::REPORT_AGE_MAX;

/// Beyond this many inputs, further losses count only within their call.
const INPUTS_MAX: usize = 4_096;

/// The losses of one input.
#[derive(Clone, Default)]
pub(super) struct Losses {
    pub(super) count: u32,
    /// When those on other nodes occurred.
    remote: Vec<Instant>,
}

impl Losses {
    /// How many of them may be missing from the reports of other nodes.
    pub(super) fn unreported(&self) -> usize {
        let is_recent = |time: &&Instant| time.elapsed() < REPORT_AGE_MAX;
        self.remote.iter().filter(is_recent).count()
    }
}

/// The inputs of this node's calls that were lost recently, by digest, each with its expiry.
#[derive(Default)]
pub(super) struct LostInputs(Mutex<HashMap<u64, (Losses, Instant)>>);

impl LostInputs {
    /// The earlier losses of a call's input. Usually no input has any, so nothing is hashed.
    pub(super) fn get(&self, call: &ToolCall) -> Losses {
        if self.is_empty() {
            return Losses::default();
        }
        let (digest, now) = (digest(call), Instant::now());
        let mut inputs = self.0.locked();
        inputs.retain(|_, (_, expires_at)| now < *expires_at);
        let entry = inputs.get(&digest);
        entry.map(|(losses, _)| losses.clone()).unwrap_or_default()
    }

    /// Adds a loss to those of a call, and remembers them for `ttl`. Equal calls that are lost together count once.
    pub(super) fn add(&self, call: &ToolCall, losses: &mut Losses, is_remote: bool, ttl: Duration) {
        let (digest, now) = (digest(call), Instant::now());
        losses.count += 1;
        losses.remote.retain(|time| now < *time + REPORT_AGE_MAX);
        losses.remote.extend(is_remote.then_some(now));
        let mut inputs = self.0.locked();
        if inputs.len() < INPUTS_MAX {
            inputs.insert(digest, (losses.clone(), now + ttl));
        }
    }

    /// The input has run without a crash.
    pub(super) fn remove(&self, call: &ToolCall) {
        if !self.is_empty() {
            let digest = digest(call);
            self.0.locked().remove(&digest);
        }
    }

    fn is_empty(&self) -> bool {
        self.0.locked().is_empty()
    }
}

fn digest(call: &ToolCall) -> u64 {
    let (request, mut hasher) = (&call.request, DefaultHasher::new());
    (&request.tool_name, &request.session_id).hash(&mut hasher);
    request.binary_parameters.hash(&mut hasher);
    for (name, argument) in &request.parameters {
        (name, &argument.value).hash(&mut hasher);
    }
    hasher.finish()
}
