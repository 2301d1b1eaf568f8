//! A node's readiness checks, and the report that lists them.

mod grpc;
mod readiness;

use std::fmt::Write as _;

pub(crate) use self::grpc::report_health;
pub(crate) use self::readiness::{ProcessChecks, Readiness, StartupPhase};

/// The outcome of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckStatus {
    Ok,
    /// The check failed, but the node is still ready.
    Warning,
    /// The check failed, and the node isn't ready.
    Failed,
}

impl CheckStatus {
    /// The outcome of a check that must pass for the node to be ready.
    pub fn pass_if(ok: bool) -> Self {
        if ok { Self::Ok } else { Self::Failed }
    }
}

/// One condition that the node needs to serve all requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Lowercase words joined by `-`.
    pub name: &'static str,
    pub verdict: CheckStatus,
    /// Why the check failed, or other useful details. May be empty.
    pub detail: String,
}

/// Provides the readiness checks. They run on every probe, so they must only use in-memory data and never block.
pub trait ReadinessChecks: Send + Sync + 'static {
    /// All checks, always in the same order.
    fn checks(&self) -> Vec<Check>;

    /// Why some of the named pools aren't ready, or an empty string if all are. Without names, checks every pool that
    /// the node should run.
    fn unready_pools(&self, _names: &[&str]) -> String {
        String::new()
    }
}

/// Whether these results make a node ready.
pub fn is_ready(checks: &[Check]) -> bool {
    checks
        .iter()
        .all(|check| check.verdict != CheckStatus::Failed)
}

/// Whether the node is ready, and a report in the format of Kubernetes' `/readyz?verbose`, which marks each check with
/// +, ! or -.
pub fn report(checks: &[Check]) -> (bool, String) {
    let ready = is_ready(checks);
    let mut text = String::new();
    for check in checks {
        let (sign, word) = match check.verdict {
            CheckStatus::Ok => ('+', "ok"),
            CheckStatus::Warning => ('!', "warning"),
            CheckStatus::Failed => ('-', "failed"),
        };
        let _ = write!(text, "[{sign}]{} {word}", check.name);
        if !check.detail.is_empty() {
            let _ = write!(text, ": {}", check.detail);
        }
        text.push('\n');
    }
    let outcome = if ready { "passed" } else { "failed" };
    let _ = writeln!(text, "readyz check {outcome}");
    (ready, text)
}
