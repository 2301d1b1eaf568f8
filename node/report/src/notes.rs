//! What an operation says on its way, such as warnings and progress. Its caller decides where this goes.

use std::time::{Duration, Instant};

use crate::format::human_bytes;
use crate::terminal::{Keep, escape};

/// Time between two notes about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Receives notes. Each one may have several lines.
pub type Notes = fn(&str);

/// Give a note to [`Notes`]. The further arguments are those of `format!`. Only the format can begin a new line.
#[macro_export]
macro_rules! tell {
    ($notes:expr, $format:literal $($arguments:tt)*) => {
        $crate::notes::tell_formatted($notes, $format, &format!($format $($arguments)*))
    };
}

/// Pass on the text of [`tell`]. If it has more lines than its format, the arguments have line breaks.
pub fn tell_formatted(notes: Notes, format: &str, text: &str) {
    match text.matches('\n').count() > format.matches('\n').count() {
        true => notes(&escape(text, Keep::Nothing)),
        false => notes(text),
    }
}

/// Tells how far an operation has come, if it takes long.
#[derive(Clone, Debug)]
pub struct Progress {
    notes: Notes,
    shown: Instant,
}

impl Progress {
    /// An operation that begins now.
    pub fn new(notes: Notes) -> Self {
        let shown = Instant::now();
        Self { notes, shown }
    }

    /// It has reached a position. `last` is 0 if the end is unknown.
    pub fn events(&mut self, verb: &str, position: u64, last: u64) {
        self.tell(|| match last {
            0 => format!("{verb} {position} events"),
            _ => format!("{verb} {position} of {last} events"),
        });
    }

    /// It has read this many bytes of a base.
    pub fn base(&mut self, bytes: u64) {
        self.tell(|| format!("read {} of a base", human_bytes(bytes)));
    }

    /// It has read this many index files.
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
