//! Finds out whether an event belongs to a job of a tool, if it names only the job's submit.

use std::collections::HashMap;

use snakepit_machine::{Event, Payload};

use crate::log::{EventLog, decode};

/// The cache is cleared when it reaches this number of jobs.
const KNOWN_MAX: usize = 65_536;

/// Whether the jobs that one search has met are of its tool, by the positions of their submits.
#[derive(Clone, Debug, Default)]
pub(crate) struct JobTools(HashMap<u64, bool>);

impl JobTools {
    /// Learn from an event that names its job's tool. That saves most lookups, which may have to read the archive.
    pub(crate) fn note(&mut self, tool: &str, event: &Event) {
        let (submitted, own_tool) = match &event.payload {
            Payload::JobSubmitted(body) => (event.position, &body.tool),
            Payload::JobStarted(body) => (body.submitted, &body.tool),
            Payload::JobPostponed(body) => (body.submitted, &body.tool),
            Payload::JobEnded(body) => (body.submitted, &body.tool),
            _ => return,
        };
        self.insert(submitted, own_tool == tool);
    }

    /// Whether the job with this submit is one of the tool.
    pub(crate) fn is_of(&mut self, log: &impl EventLog, tool: &str, submitted: u64) -> bool {
        if let Some(is_of_tool) = self.0.get(&submitted) {
            return *is_of_tool;
        }
        let submit = log.read_one(submitted).ok().flatten();
        let is_of_tool = match submit.and_then(|it| decode(&it).ok()).map(|it| it.payload) {
            Some(Payload::JobSubmitted(body)) => body.tool == tool,
            // If the submit is in an unreachable archive, one event too many is better than a missing one.
            _ => true,
        };
        self.insert(submitted, is_of_tool);
        is_of_tool
    }

    fn insert(&mut self, submitted: u64, is_of_tool: bool) {
        if self.0.len() == KNOWN_MAX {
            self.0.clear();
        }
        self.0.insert(submitted, is_of_tool);
    }
}

/// The position of the job's submit, for the events of a job that don't name its tool.
pub(crate) fn submit_of(payload: &Payload) -> Option<u64> {
    match payload {
        Payload::JobDue(body) => Some(body.submitted),
        Payload::JobStopRequested(body) => Some(body.submitted),
        Payload::JobStepStored(body) => Some(body.submitted),
        Payload::JobEntryRecorded(body) => Some(body.submitted),
        Payload::JobAnswered(body) => Some(body.submitted),
        _ => None,
    }
}
