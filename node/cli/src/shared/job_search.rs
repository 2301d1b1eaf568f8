//! Reports the progress of a long search for jobs.

use std::time::{Duration, Instant};

use snakepit_report::format::counted;

use crate::note;

const INTERVAL: Duration = Duration::from_secs(5);

/// A function to call after each page. A quick search prints nothing.
pub(crate) fn progress() -> impl FnMut() {
    let (mut pages, mut reported) = (0, Instant::now());
    move || {
        pages += 1;
        if pages > 1 && reported.elapsed() >= INTERVAL {
            note!("still searching, after {} of jobs", counted(pages, "page"));
            reported = Instant::now();
        }
    }
}
