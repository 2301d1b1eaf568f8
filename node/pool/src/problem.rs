//! Why a worker ended or did not start: one line for users, and the last output of the process.

use std::error::Error;
use std::fmt;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use snakepit_machine::wording::{join_hint, split_hint};

use crate::reasons::{ExitStatus, KillReason};

/// The Python runtime starts the line with the reason for its exit with this text; see `worker/_runtime/_failure.py`.
const REASON_PREFIX: &str = "CRITICAL snakepit.worker: ";
const TRACEBACK: &str = "Traceback (most recent call last):";
/// Python's faulthandler writes this line before each stack. The stack of the first thread is the last one.
const STACK_HEADER: &str = "(most recent call first):";
/// Python's faulthandler begins its report of a crash with this text.
const FATAL_ERROR: &str = "Fatal Python error: ";
/// The Python runtime calls tools from this file.
const RUNNER: &str = "/snakepit/worker/_runner.py\"";
/// The signals that Python's faulthandler reports.
const FAULTS: [Signal; 5] = [
    Signal::SEGV,
    Signal::ABORT,
    Signal::BUS,
    Signal::FPE,
    Signal::ILL,
];
/// Maximum length of a reason, in characters. If it is longer, the middle is cut, because the hint is at the end.
const REASON_CHARS_MAX: usize = 500;
/// The hint for reasons without one.
const HINT: &str =
    "fix the adapter or its Python environment; the workers then start automatically";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    /// One line. A hint follows after `; hint: `.
    pub(crate) reason: String,
    /// The last output of the process, including any traceback. May be empty.
    pub(crate) log: String,
    pub(crate) occurred_at: Instant,
    /// Whether the next worker is likely to fail in the same way.
    pub(crate) persistent: bool,
}

impl Problem {
    pub(crate) fn new(reason: impl AsRef<str>, log: String, persistent: bool) -> Self {
        Self {
            reason: one_line(reason.as_ref()),
            log,
            occurred_at: Instant::now(),
            persistent,
        }
    }

    /// A worker that its node has killed. None if it was asked to end.
    pub(crate) fn kill(reason: KillReason, log: String) -> Option<Self> {
        let hint = match reason {
            KillReason::Asked | KillReason::Slow => return None,
            KillReason::Silent => return Some(Self::new(reason.as_str(), log, false)),
            KillReason::BeyondLimits => "it sent too many chunks or appends, so check its package",
            KillReason::Stuck => "raise cancel_grace_ms, or make the tool async",
        };
        let reason = format!("{}; hint: {hint}", reason.as_str());
        Some(Self::new(reason, log, false))
    }

    /// A process that ended before it was ready.
    pub(crate) fn start_failure(status: ExitStatus, log: String) -> Self {
        let exited = matches!(status, ExitStatus::Code(_));
        // If the process was killed, a traceback in its log has a different cause.
        if let Some(reason) = exception_line(&log).filter(|_| exited) {
            return Self::new(with_hint(reason), log, true);
        }
        let reason = match last_line(&log) {
            Some(line) => format!("{status} before it was ready, last output: {line}"),
            None => format!("{status} before it was ready"),
        };
        Self::new(with_hint(&reason), log, exited)
    }

    /// A process that was not ready in time and was killed.
    pub(crate) fn start_timeout(timeout: Duration, log: String) -> Self {
        let position = current_line(&log).map_or(String::new(), |position| {
            format!(", the import was at {position}")
        });
        let reason = format!(
            "not ready within {} s{position}; hint: check why the import takes so long, or raise start_timeout_ms",
            timeout.as_secs_f64()
        );
        Self::new(reason, log, true)
    }

    /// A process that ended unexpectedly after it was ready.
    pub(crate) fn crash(status: ExitStatus, log: String) -> Self {
        let reason = match exception_line(&log).filter(|_| matches!(status, ExitStatus::Code(_))) {
            Some(reason) => format!("{status}: {reason}"),
            None => status.to_string(),
        };
        Self::new(reason, log, false)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.reason)
    }
}

impl Error for Problem {}

/// How a process has ended. After a crash in native code, this includes the Python stack, which has no values.
pub(crate) fn exit_with_stack(status: ExitStatus, log: &str) -> String {
    let is_fault = |signal| FAULTS.iter().any(|fault| fault.as_raw() == signal);
    match (status, crash_stack(log)) {
        (ExitStatus::Signal(signal), Some(stack)) if is_fault(signal) => {
            one_line(&format!("{status} at {stack}"))
        }
        _ => status.to_string(),
    }
}

/// The frames of the thread that has crashed, from the innermost one to the tool.
fn crash_stack(log: &str) -> Option<String> {
    let is_header = |line: &&str| {
        line.ends_with(STACK_HEADER)
            && (line.starts_with("Current thread ") || line.starts_with("Stack "))
    };
    let lines = log[log.rfind(FATAL_ERROR)?..].lines();
    let lines = lines.skip_while(|line| !is_header(line)).skip(1);
    let frames: Vec<_> = lines
        .take_while(|line| line.starts_with("  ") && !line.contains(RUNNER))
        .map(str::trim)
        .filter(|line| line.starts_with("File ") && !line.contains("/snakepit/worker/"))
        .collect();
    (!frames.is_empty()).then(|| frames.join(", called from "))
}

fn with_hint(reason: &str) -> String {
    let (message, hint) = split_hint(reason);
    join_hint(message, hint.unwrap_or(HINT))
}

/// The reason that the process gave for its exit, or the last line of the last traceback.
fn exception_line(log: &str) -> Option<&str> {
    if let Some(start) = log.rfind(REASON_PREFIX) {
        return log[start + REASON_PREFIX.len()..].lines().next();
    }
    // The logged tracebacks of tools are inside lines, and have not ended the process.
    let mut starts = log.rmatch_indices(TRACEBACK).map(|(start, _)| start);
    let start = starts.find(|&start| start == 0 || log[..start].ends_with('\n'))?;
    let lines = log[start..].lines().skip(1);
    lines
        .filter(|line| !line.trim().is_empty())
        .find(|line| !line.starts_with(char::is_whitespace))
}

/// The first thread's position in the latest report about a slow import, such as `File "/a/b.py", line 3 in load`.
fn current_line(log: &str) -> Option<&str> {
    let start = log.rfind(STACK_HEADER)?;
    log[start..].lines().nth(1).map(str::trim)
}

fn last_line(log: &str) -> Option<&str> {
    let lines = log.lines().map(str::trim);
    lines.rev().find(|line| !line.is_empty())
}

/// Replace control characters with spaces, and cut the middle of a long text.
fn one_line(text: &str) -> String {
    let text = text.trim().replace(char::is_control, " ");
    let count = text.chars().count();
    if count <= REASON_CHARS_MAX {
        return text;
    }
    let half = REASON_CHARS_MAX / 2;
    let start: String = text.chars().take(half).collect();
    let end: String = text.chars().skip(count - half).collect();
    format!("{start} … {end}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "INFO loading\nTraceback (most recent call last):\n  File \"/a/broken.py\", line 1, in <module>\n    import x\n\nModuleNotFoundError: No module named 'x'\n";

    #[test]
    fn the_last_line_of_the_traceback_is_the_reason() {
        let problem = Problem::start_failure(ExitStatus::Code(1), LOG.into());
        let reason = "ModuleNotFoundError: No module named 'x'";
        assert_eq!(problem.reason, format!("{reason}; hint: {HINT}"));
        assert_eq!((problem.log.as_str(), problem.persistent), (LOG, true));
        let problem = Problem::crash(ExitStatus::Code(2), LOG.into());
        assert_eq!(problem.reason, format!("exited with code 2: {reason}"));
    }

    #[test]
    fn the_reason_of_the_runtime_has_priority() {
        let log = format!("{LOG}{REASON_PREFIX}no module y; hint: install y\nWARNING at exit\n");
        let problem = Problem::start_failure(ExitStatus::Code(2), log);
        assert_eq!(problem.reason, "no module y; hint: install y");
    }

    #[test]
    fn the_logged_exception_of_a_tool_is_not_the_reason() {
        let log =
            format!("ERROR snakepit.tool: tool a raised KeyError\\n{TRACEBACK}\\n…\nINFO b\n");
        let problem = Problem::crash(ExitStatus::Code(3), log);
        assert_eq!(problem.reason, "exited with code 3");
    }

    #[test]
    fn a_crash_has_the_stack_of_its_thread() {
        let frames = "  File \"/a.py\", line 2 in read\n  File \"/a.py\", line 7 in tool\n  File \"/snakepit/worker/_runner.py\", line 1 in _call\n";
        let other = "Thread 0x1 (most recent call first):\n  File \"/l.py\", line 76 in _watch\n";
        for header in [&format!("{other}Current thread 0x2"), "Stack"] {
            let log = format!("{FATAL_ERROR}Aborted\n{header} {STACK_HEADER}\n{frames}{other}");
            assert_eq!(
                exit_with_stack(ExitStatus::Signal(6), &log),
                "killed by signal 6 (SIGABRT) at File \"/a.py\", line 2 in read, called from File \"/a.py\", line 7 in tool"
            );
            // A child of the worker has crashed earlier.
            let killed = exit_with_stack(ExitStatus::Signal(9), &log);
            assert_eq!(killed, "killed by signal 9 (SIGKILL)");
        }
    }

    #[test]
    fn a_start_timeout_names_the_current_line() {
        let log = "Thread 0x1 (most recent call first):\n  File \"/l.py\", line 76 in _watch\n\nThread 0x2 (most recent call first):\n  File \"/slow.py\", line 2 in load\n  File \"/slow.py\", line 9 in <module>\n";
        let reason =
            |log: &str| Problem::start_timeout(Duration::from_millis(1_500), log.into()).reason;
        assert!(reason("").starts_with("not ready within 1.5 s; hint: "));
        let reason_text = reason(log);
        let position =
            "not ready within 1.5 s, the import was at File \"/slow.py\", line 2 in load; hint: ";
        assert!(reason_text.starts_with(position), "{reason_text}");
    }

    #[test]
    fn without_a_traceback_the_reason_is_the_exit_status() {
        let reason = |status, log: &str| {
            let problem = Problem::start_failure(status, log.into());
            let reason = problem.reason.split("; hint: ").next().unwrap().to_owned();
            (reason, problem.persistent)
        };
        assert_eq!(
            reason(ExitStatus::Code(1), "python3: No module named snakepit\n\n"),
            (
                "exited with code 1 before it was ready, last output: python3: No module named snakepit".into(),
                true
            )
        );
        assert_eq!(
            reason(ExitStatus::Signal(9), ""),
            (
                "killed by signal 9 (SIGKILL) before it was ready".into(),
                false
            )
        );
        let problem = Problem::crash(ExitStatus::Signal(11), LOG.into());
        assert_eq!(problem.reason, "killed by signal 11 (SIGSEGV)");
    }

    #[test]
    fn a_reason_is_one_line_and_keeps_its_end() {
        let long = format!("a\n{}\x1b[1m; hint: b", "é".repeat(REASON_CHARS_MAX));
        let reason = Problem::new(long, String::new(), false).reason;
        assert!(reason.chars().count() <= REASON_CHARS_MAX + 3);
        assert!(reason.starts_with("a é") && reason.ends_with(" [1m; hint: b"));
    }
}
