//! The recent output of all workers of a node, which `snakepit worker logs` reads.

use std::collections::{BTreeMap, VecDeque};
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use snakepit_proto::cluster::{ReadWorkerLogsResponse, WorkerLogCursor, WorkerLogLine};

/// Maximum size of the latest lines of all workers, in bytes.
const RECENT_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the last lines of all crashed workers, in bytes.
const CRASHES_BYTES_MAX: usize = 256 << 10;
/// Maximum size of the last lines of one crashed worker, in bytes.
const CRASH_BYTES_MAX: usize = 32 << 10;
/// Approximate memory that a line needs besides its strings, in bytes.
const LINE_OVERHEAD_BYTES: usize = 128;

/// A line and its sequence number.
type Numbered = (u64, WorkerLogLine);

/// A bounded log. All of it fits into one response.
pub(crate) struct OutputLog {
    /// Tells readers that the sequence numbers have started over.
    run: u64,
    lines: Mutex<Lines>,
}

#[derive(Default)]
struct Lines {
    count: u64,
    recent: RingBuffer,
    /// Kept separately, so that a verbose worker does not push them out.
    crashes: RingBuffer,
}

#[derive(Default)]
struct RingBuffer {
    lines: VecDeque<Numbered>,
    bytes: usize,
}

impl RingBuffer {
    fn push(&mut self, line: Numbered, bytes_max: usize) {
        self.bytes += size(&line);
        self.lines.push_back(line);
        while self.bytes > bytes_max
            && let Some(oldest) = self.lines.pop_front()
        {
            self.bytes -= size(&oldest);
        }
    }
}

fn size((_, line): &Numbered) -> usize {
    LINE_OVERHEAD_BYTES + line.pool.len() + line.worker_id.len() + line.text.len()
}

impl OutputLog {
    pub(crate) fn new() -> Self {
        Self {
            run: rand::random::<u64>().max(1),
            lines: Mutex::default(),
        }
    }

    pub(crate) fn push(&self, worker: &str, pool: &str, text: &str) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let line = WorkerLogLine {
            time_ms: now.unwrap_or_default().as_millis() as u64,
            pool: pool.to_owned(),
            worker_id: worker.to_owned(),
            text: text.to_owned(),
        };
        let mut lines = self.lines.lock();
        let number = lines.count;
        lines.count += 1;
        lines.recent.push((number, line), RECENT_BYTES_MAX);
    }

    /// Keep the last lines of a worker that has crashed or was killed, until later crashes push them out.
    pub(crate) fn keep_last_lines(&self, worker: &str) {
        let mut lines = self.lines.lock();
        let (mut last, mut bytes) = (Vec::new(), 0);
        let recent = lines.recent.lines.iter().rev();
        for line in recent.filter(|(_, line)| line.worker_id == worker) {
            bytes += size(line);
            if bytes > CRASH_BYTES_MAX {
                break;
            }
            last.push(line.clone());
        }
        for line in last.into_iter().rev() {
            lines.crashes.push(line, CRASHES_BYTES_MAX);
        }
    }

    /// The lines after a cursor.
    pub(crate) fn read(&self, node_id: u64, after: WorkerLogCursor) -> ReadWorkerLogsResponse {
        let lines = self.lines.lock();
        let first = match after.run == self.run {
            true => after.lines.min(lines.count),
            false => 0,
        };
        // A line can be in both buffers.
        let kept = lines.crashes.lines.iter().chain(&lines.recent.lines);
        let kept = kept.filter(|(number, _)| *number >= first);
        let kept: BTreeMap<_, _> = kept.map(|(number, line)| (*number, line)).collect();
        ReadWorkerLogsResponse {
            node_id,
            dropped: lines.count - first - kept.len() as u64,
            lines: kept.into_values().cloned().collect(),
            next: Some(WorkerLogCursor {
                run: self.run,
                lines: lines.count,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn texts(page: &ReadWorkerLogsResponse) -> Vec<&str> {
        page.lines.iter().map(|line| line.text.as_str()).collect()
    }

    #[test]
    fn a_reader_gets_each_line_once_and_starts_over_after_a_restart() {
        let log = OutputLog::new();
        log.push("a", "p", "one");
        let first = log.read(1, WorkerLogCursor::default());
        log.push("a", "p", "two");
        log.keep_last_lines("a");
        let second = log.read(1, first.next.unwrap());
        assert_eq!((texts(&first), texts(&second)), (vec!["one"], vec!["two"]));
        assert_eq!(second.dropped, 0);

        let restarted = OutputLog::new();
        restarted.push("b", "p", "three");
        assert_eq!(texts(&restarted.read(1, second.next.unwrap())), ["three"]);
    }

    #[test]
    fn a_flood_is_bounded_and_spares_the_last_lines_of_a_crash() {
        let log = OutputLog::new();
        log.push("crashed", "p", "last words");
        log.push("healthy", "p", "hello");
        log.keep_last_lines("crashed");
        for _ in 0..3_000 {
            log.push("verbose", "p", &"x".repeat(1_000));
        }
        let page = log.read(1, WorkerLogCursor::default());
        assert!(page.encoded_len() < RECENT_BYTES_MAX + CRASHES_BYTES_MAX);
        assert_eq!(page.lines[0].text, "last words");
        assert_eq!(page.lines[1].worker_id, "verbose");
        assert_eq!(page.dropped + page.lines.len() as u64, 3_002);
    }
}
