//! The readiness checks of a node, and their report.

mod grpc;
mod readiness;

use std::fmt::Write as _;

pub(crate) use self::grpc::report_health;
pub(crate) use self::readiness::{ProcessChecks, Progress, Readiness};

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The check passed.
    Ok,
    /// The check failed, but the node is ready.
    Warning,
    /// The check failed, and the node is not ready.
    Failed,
}

impl Verdict {
    /// The result of a check that must pass for the node to be ready.
    pub fn of(ok: bool) -> Self {
        if ok { Self::Ok } else { Self::Failed }
    }
}

/// One condition for the node to serve all requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// The name: lower-case words joined by `-`.
    pub name: &'static str,
    /// The result.
    pub verdict: Verdict,
    /// Why the check failed, or other useful details; may be empty.
    pub detail: String,
}

/// Provides the readiness checks. Runs on every probe, so it must use data in memory and must not wait.
pub trait ReadyChecks: Send + Sync + 'static {
    /// All checks, always in the same order.
    fn checks(&self) -> Vec<Check>;

    /// Why some of these pools are not ready; empty if all are. No names select all pools that the node should run.
    fn unready_pools(&self, _names: &[&str]) -> String {
        String::new()
    }
}

/// Whether a node with these results is ready.
pub fn is_ready(checks: &[Check]) -> bool {
    checks.iter().all(|check| check.verdict != Verdict::Failed)
}

/// Whether the node is ready, and a report in the format of Kubernetes' `/readyz?verbose`: each check with +, ! or -.
pub fn report(checks: &[Check]) -> (bool, String) {
    let ready = is_ready(checks);
    let mut page = String::new();
    for Check {
        name,
        verdict,
        detail,
    } in checks
    {
        let (sign, word) = match verdict {
            Verdict::Ok => ('+', "ok"),
            Verdict::Warning => ('!', "warning"),
            Verdict::Failed => ('-', "failed"),
        };
        let _ = write!(page, "[{sign}]{name} {word}");
        if !detail.is_empty() {
            let _ = write!(page, ": {detail}");
        }
        page.push('\n');
    }
    page.push_str(if ready {
        "readyz check passed\n"
    } else {
        "readyz check failed\n"
    });
    (ready, page)
}
