//! Records which variables a running call reads, for the journal.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use snakepit_machine::{CALL_READS_MAX, CallRead, CallReads};
use snakepit_proto::worker::UsedVariable;

/// The reads of one call. All attempts of the call share it.
#[derive(Debug, Default)]
pub struct Reads {
    noted: Mutex<CallReads>,
    /// The last versions that the call wrote itself, by the names of variables that it has also read.
    written: Mutex<BTreeMap<String, u64>>,
    /// The variables that a worker got with the call, until it says which of them the tool has read.
    sent: Mutex<Vec<CallRead>>,
    /// Who made the reads. A call that ends without a response has no other record of its worker.
    worker: Mutex<(Option<u64>, Arc<str>)>,
}

impl Reads {
    /// Record the node of the call's worker, `None` for this one, and its label, empty if it is not known.
    pub fn set_worker(&self, node: Option<u64>, label: Arc<str>) {
        *self.worker.lock() = (node, label);
    }

    /// The last arguments of [`Self::set_worker`].
    pub fn worker(&self) -> (Option<u64>, Arc<str>) {
        self.worker.lock().clone()
    }

    /// Record that the call read this version of a variable. Keeps the first [`CALL_READS_MAX`] different reads
    /// and only counts the others.
    pub fn note(&self, session_id: &str, name: &str, version: u64) {
        let mut reads = self.noted.lock();
        let is_same = |read: &CallRead| {
            read.version == version && read.name == name && read.session_id == session_id
        };
        if reads.noted.iter().any(is_same) {
            return;
        }
        if reads.noted.len() == CALL_READS_MAX {
            reads.left_out = reads.left_out.saturating_add(1);
            return;
        }
        reads.noted.push(CallRead {
            session_id: session_id.to_owned(),
            name: name.to_owned(),
            version,
        });
    }

    /// Add the reads that another node recorded.
    pub fn add(&self, other: CallReads) {
        for read in other.noted {
            self.note(&read.session_id, &read.name, read.version);
        }
        let mut reads = self.noted.lock();
        reads.left_out = reads.left_out.saturating_add(other.left_out);
    }

    /// Forget the reads, because the call runs again from the beginning.
    pub fn clear(&self) {
        *self.noted.lock() = CallReads::default();
        self.written.lock().clear();
        self.sent.lock().clear();
    }

    /// Record which variables went to a worker with the call. This replaces those of an earlier attempt.
    pub fn set_sent(&self, sent: Vec<CallRead>) {
        *self.sent.lock() = sent;
    }

    /// The worker has answered: the tool has read these of the variables that were sent, and no others.
    pub(crate) fn confirm(&self, session_id: &str, used: &[UsedVariable]) {
        self.sent.lock().clear();
        // Tools read them before they ask for others.
        let asked = std::mem::take(&mut *self.noted.lock());
        for variable in used.iter().filter(|variable| variable.version > 0) {
            self.note(session_id, &variable.name, variable.version);
        }
        self.add(asked);
    }

    /// The reads so far. If the worker has not answered, the tool may have read all that was sent.
    pub fn snapshot(&self) -> CallReads {
        let (noted, sent) = self.parts();
        if sent.is_empty() {
            return noted;
        }
        let all = Self::default();
        all.add(noted);
        for read in sent {
            all.note(&read.session_id, &read.name, read.version);
        }
        all.noted.into_inner()
    }

    /// The certain reads, and the variables that were sent to a worker that has not answered.
    pub fn parts(&self) -> (CallReads, Vec<CallRead>) {
        let noted = self.noted.lock().clone();
        (noted, self.sent.lock().clone())
    }

    /// Record the new versions of variables that the call has written. `version_of` returns them by name. Returns the
    /// variables that the call had read, but not in the version that it has replaced.
    pub fn note_writes(&self, version_of: impl Fn(&str) -> Option<u64>) -> Vec<String> {
        let reads = self.noted.lock();
        if reads.left_out > 0 {
            // A read that was left out may be the last one.
            return Vec::new();
        }
        let mut last_reads = BTreeMap::<&str, u64>::new();
        for read in &reads.noted {
            let last = last_reads.entry(&read.name).or_default();
            *last = read.version.max(*last);
        }
        let mut written = self.written.lock();
        let mut lost = Vec::new();
        for (name, read) in last_reads {
            if let Some(version) = version_of(name) {
                let own = written.insert(name.to_owned(), version).unwrap_or(0);
                if read.max(own) + 1 < version {
                    lost.push(name.to_owned());
                }
            }
        }
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_is_recorded_once_and_in_order() {
        let reads = Reads::default();
        for (name, version) in [("x", 2), ("y", 1), ("x", 2), ("x", 3)] {
            reads.note("s", name, version);
        }
        reads.note("t", "x", 2);
        let noted_reads = reads.snapshot();
        let noted: Vec<_> = noted_reads
            .noted
            .iter()
            .map(|read| format!("{}/{}@{}", read.session_id, read.name, read.version))
            .collect();
        assert_eq!(noted, ["s/x@2", "s/y@1", "s/x@3", "t/x@2"]);
        assert_eq!(noted_reads.left_out, 0);
    }

    #[test]
    fn sent_variables_count_until_the_worker_says_which_were_read() {
        let reads = Reads::default();
        let names = || -> Vec<_> {
            reads
                .snapshot()
                .noted
                .into_iter()
                .map(|read| read.name)
                .collect()
        };
        let sent = ["a", "b"].map(|name| CallRead {
            session_id: "s".into(),
            name: name.into(),
            version: 1,
        });
        reads.set_sent(sent.into());
        reads.note("s", "asked", 1);
        assert_eq!(names(), ["asked", "a", "b"]);
        let used = [("b", 1), ("missing", 0)].map(|(name, version)| UsedVariable {
            name: name.into(),
            version,
        });
        reads.confirm("s", &used);
        assert_eq!(names(), ["b", "asked"]);
    }

    #[test]
    fn writes_after_changes_of_others_are_noticed() {
        let reads = Reads::default();
        let write = |name: &str, version| {
            let lost = reads.note_writes(|written| (written == name).then_some(version));
            !lost.is_empty()
        };
        assert!(!write("x", 5), "the call has not read it");
        reads.note("s", "x", 5);
        assert!(!write("x", 6));
        assert!(!write("x", 7), "the call itself wrote version 6");
        assert!(write("x", 9));
        reads.note("s", "x", 10);
        assert!(!write("x", 11));
        assert!(!write("y", 9));
    }

    #[test]
    fn reads_beyond_the_limit_are_counted() {
        let (reads, other) = (Reads::default(), Reads::default());
        let most = CALL_READS_MAX as u64;
        for version in 1..=most + 5 {
            other.note("s", "x", version);
        }
        other.note("s", "x", 1);
        assert_eq!(other.snapshot().left_out, 5);
        reads.note("s", "y", 1);
        reads.add(other.snapshot());
        let noted_reads = reads.snapshot();
        assert_eq!(noted_reads.noted.len(), CALL_READS_MAX);
        assert_eq!(
            (noted_reads.noted[0].name.as_str(), noted_reads.left_out),
            ("y", 6)
        );
    }
}
