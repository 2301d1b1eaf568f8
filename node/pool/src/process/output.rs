//! Writes the standard output and standard error of workers to the node's log, and to its [`OutputLog`].

use std::io::{self, PipeWriter};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::unix::pipe::Receiver;
use tokio_util::task::AbortOnDropHandle;

use crate::process::output_log::OutputLog;

/// Longer lines are split.
const LINE_BYTES_MAX: u64 = 8 * 1024;
/// Maximum size of the latest lines that are kept, in bytes. A traceback through many modules fits.
const RECENT_BYTES_MAX: usize = 16 * 1024;
/// How long to wait for the end of the output. Children of a dead worker may keep it open.
const END_TIMEOUT: Duration = Duration::from_millis(200);
/// A worker writes this before the first output of a call; see `python/src/snakepit/worker/_runtime/_output.py`.
const OMITS_SEALED: &str = "DEBUG snakepit.worker: output of sealed sessions is not logged";
/// Replaces the output of calls from any other worker.
const HIDDEN: &str = "WARNING the output of this worker's calls is only in the node's log, because it may belong to sealed sessions; hint: upgrade the worker's snakepit package";

/// Reads one worker's output.
pub(crate) struct Output {
    readers: Vec<AbortOnDropHandle<()>>,
    sink: Arc<Sink>,
}

/// Where the lines of both streams go.
struct Sink {
    worker: String,
    pool: String,
    log: Arc<OutputLog>,
    /// The latest lines.
    recent: Mutex<String>,
}

impl Output {
    /// Returns also the pipes for the worker's standard output and standard error.
    pub(crate) fn capture(
        worker: &str,
        pool: &str,
        log: &Arc<OutputLog>,
    ) -> io::Result<(Self, [PipeWriter; 2])> {
        let sink = Arc::new(Sink {
            worker: worker.to_owned(),
            pool: pool.to_owned(),
            log: log.clone(),
            recent: Mutex::default(),
        });
        let (stdout, stdout_writer) = io::pipe()?;
        let (stderr, stderr_writer) = io::pipe()?;
        let mut readers = Vec::with_capacity(2);
        for pipe in [stdout, stderr] {
            let pipe = Receiver::from_owned_fd(pipe.into())?;
            let lines = log_lines(pipe, sink.clone());
            readers.push(AbortOnDropHandle::new(tokio::spawn(lines)));
        }
        Ok((Self { readers, sink }, [stdout_writer, stderr_writer]))
    }

    /// Read the rest of the output after the worker has ended.
    pub(crate) async fn end(&mut self, has_failed: bool) {
        let deadline = tokio::time::Instant::now() + END_TIMEOUT;
        for reader in self.readers.drain(..) {
            let _ = tokio::time::timeout_at(deadline, reader).await;
        }
        if has_failed {
            self.sink.log.keep_last_lines(&self.sink.worker);
        }
    }

    /// The latest lines, at most 16 KiB.
    pub(crate) fn recent(&self) -> String {
        self.sink.recent.lock().clone()
    }
}

/// Keeps the output of sealed sessions out of the [`OutputLog`]. Workers with an older package log it like that of any
/// other call, so the output of all their calls is hidden.
#[derive(Default)]
struct SealedFilter {
    is_omitted_by_worker: bool,
    has_warned: bool,
    /// Whether the previous part of a long line was hidden.
    is_in_hidden_line: bool,
}

impl SealedFilter {
    /// What to show for a part of a line.
    fn apply<'a>(&mut self, text: &'a str, ends_line: bool) -> Option<&'a str> {
        // Native code may have left a line unfinished, so the runtime's text can follow other text.
        self.is_omitted_by_worker |= text.ends_with(OMITS_SEALED);
        let is_of_call = || text.contains("INFO tool.") || text.contains("WARNING tool.");
        let is_hidden = !self.is_omitted_by_worker
            && (self.is_in_hidden_line || (is_of_call() && text.contains("]: ")));
        self.is_in_hidden_line = is_hidden && !ends_line;
        match is_hidden {
            true => (!std::mem::replace(&mut self.has_warned, true)).then_some(HIDDEN),
            false => Some(text),
        }
    }
}

async fn log_lines(pipe: Receiver, sink: Arc<Sink>) {
    let mut filter = SealedFilter::default();
    let mut pipe = BufReader::new(pipe);
    let mut line = Vec::new();
    loop {
        line.clear();
        let mut limited = (&mut pipe).take(LINE_BYTES_MAX);
        if let Ok(0) | Err(_) = limited.read_until(b'\n', &mut line).await {
            return;
        }
        let text = String::from_utf8_lossy(&line);
        let text = text.trim_end();
        let shown = filter.apply(text, line.ends_with(b"\n"));
        if text.is_empty() || text == OMITS_SEALED {
            continue;
        }
        log_line(&sink.worker, &sink.pool, text);
        keep_line(&mut sink.recent.lock(), text);
        if let Some(shown) = shown {
            sink.log.push(&sink.worker, &sink.pool, shown);
        }
    }
}

/// Add a line to the latest ones, and remove the oldest ones if there are too many.
fn keep_line(recent: &mut String, line: &str) {
    recent.push_str(line);
    recent.push('\n');
    while recent.len() > RECENT_BYTES_MAX
        && let Some(line_end) = recent.find('\n')
    {
        recent.drain(..=line_end);
    }
}

/// Log a line. The first word is the level, as the Python side writes it.
fn log_line(worker: &str, pool: &str, text: &str) {
    match text.split(' ').next() {
        Some("DEBUG") => tracing::debug!(target: "worker", worker, pool, "{text}"),
        Some("WARNING") => tracing::warn!(target: "worker", worker, pool, "{text}"),
        Some("ERROR" | "CRITICAL") => tracing::error!(target: "worker", worker, pool, "{text}"),
        _ => tracing::info!(target: "worker", worker, pool, "{text}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_of_calls_is_shown_only_if_the_worker_omits_sealed_sessions() {
        let mut filter = SealedFilter::default();
        assert_eq!(filter.apply("loading", true), Some("loading"));
        assert_eq!(filter.apply("INFO tool.a [c1]: ada", true), Some(HIDDEN));
        assert_eq!(filter.apply("50%WARNING tool.a [c1]: long", false), None);
        assert_eq!(filter.apply("the rest of this line", true), None);
        assert_eq!(filter.apply("native", true), Some("native"));
        filter.apply(OMITS_SEALED, true);
        let line = "INFO tool.a [c2]: public";
        assert_eq!(filter.apply(line, true), Some(line));
    }
}
