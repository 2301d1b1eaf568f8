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
/// Python workers write this line for nodes of 0.10.0, which hide the output of calls until they have seen it.
const OMITS_SEALED: &str = "DEBUG snakepit.worker: output of sealed sessions is not logged";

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

async fn log_lines(pipe: Receiver, sink: Arc<Sink>) {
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
        if text.is_empty() || text == OMITS_SEALED {
            continue;
        }
        log_line(&sink.worker, &sink.pool, text);
        keep_line(&mut sink.recent.lock(), text);
        sink.log.push(&sink.worker, &sink.pool, text);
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
