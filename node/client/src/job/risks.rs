//! The risks of a retry, as the node's plan reports them.

use snakepit_proto::session::RetryRisk;

/// Maximum number of risks in one line.
const DESCRIBED_MAX: usize = 5;

/// The kind of risk that `force` doesn't accept: the retry would include a child whose own retry is risky.
pub const RISKY_CHILD: &str = "risky_child";
/// The reason of a ready job whose retry no connected version of its tool may run.
pub const WAITS_FOR_REPEATABLE_CODE: &str = "waits for code that is safe to repeat";
/// The reason of a ready job that has begun under rules which no connected worker of its tool knows.
pub const WAITS_FOR_NEWER_WORKER: &str = "waits for a worker of 0.11.0 or later";

/// Whether a node refuses a retry with these risks.
pub fn refuses_retry(risks: &[RetryRisk], force: bool) -> bool {
    risks.iter().any(|risk| !force || risk.kind == RISKY_CHILD)
}

/// One line about a job's risks.
pub fn describe_risks(risks: &[RetryRisk]) -> String {
    let described = risks.iter().take(DESCRIBED_MAX);
    let mut parts: Vec<_> = described.map(|risk| risk.message.clone()).collect();
    if risks.len() > DESCRIBED_MAX {
        parts.push(format!("and {} more", risks.len() - DESCRIBED_MAX));
    }
    parts.join("; ")
}

/// The text of the error for a risky retry.
pub fn risky_retry_refusal(id: &str, risks: &[RetryRisk]) -> String {
    let hint = match refuses_retry(risks, true) {
        true => {
            "retry those children first, with force if that is harmless; a parent's force doesn't extend to them"
        }
        false => {
            "check with `snakepit job show` that this is harmless, and then retry it with --force, or with the option force in a program"
        }
    };
    format!(
        "job {id} was not retried, because {}; hint: {hint}",
        describe_risks(risks)
    )
}
