//! Warnings and progress messages. Libraries pass them to a callback, so that their caller decides where they go.

use std::time::{Duration, Instant};

use crate::format::human_bytes;
use crate::terminal::{Keep, escape};

/// Minimum time between two progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The callback for warnings and progress. A message may have several lines.
pub type Notes = fn(&str);

/// Send a message to [`Notes`], formatted like `format!`. Line breaks in the arguments are escaped.
#[macro_export]
macro_rules! tell {
    ($notes:expr, $format:literal $($arguments:tt)*) => {
        $crate::notes::tell_formatted($notes, $format, &format!($format $($arguments)*))
    };
}

/// Implements [`tell`]. If the text has more lines than its format string, an argument contains a line break.
pub fn tell_formatted(notes: Notes, format: &str, text: &str) {
    match text.matches('\n').count() > format.matches('\n').count() {
        true => notes(&escape(text, Keep::Nothing)),
        false => notes(text),
    }
}

/// Reports the progress of a long operation, at most every ten seconds.
#[derive(Clone, Debug)]
pub struct Progress {
    notes: Notes,
    shown: Instant,
}

impl Progress {
    /// Start the timer.
    pub fn new(notes: Notes) -> Self {
        let shown = Instant::now();
        Self { notes, shown }
    }

    /// Report the position reached. `last` is 0 if the end is unknown.
    pub fn events(&mut self, verb: &str, position: u64, last: u64) {
        self.tell(|| match last {
            0 => format!("{verb} {position} events"),
            _ => format!("{verb} {position} of {last} events"),
        });
    }

    /// Report the position that a backward search has reached.
    pub fn searched_back(&mut self, position: u64) {
        self.tell(|| format!("searched back to event {position}"));
    }

    /// Report how many bytes of a base have been read.
    pub fn base(&mut self, bytes: u64) {
        self.tell(|| format!("read {} of a base", human_bytes(bytes)));
    }

    /// Report how many index files have been read.
    pub fn indexes(&mut self, count: u64) {
        self.tell(|| format!("read {count} index files"));
    }

    fn tell(&mut self, text: impl FnOnce() -> String) {
        if self.shown.elapsed() >= PROGRESS_INTERVAL {
            self.shown = Instant::now();
            (self.notes)(&text());
        }
    }
}
