//! The risks of a retry, as the node's plan reports them.

use snakepit_proto::session::RetryRisk;

/// Maximum number of risks in one line.
const DESCRIBED_MAX: usize = 5;

/// One line about a job's risks.
pub fn describe_risks(risks: &[RetryRisk]) -> String {
    let described = risks.iter().take(DESCRIBED_MAX);
    let mut parts: Vec<_> = described.map(|risk| risk.message.clone()).collect();
    if risks.len() > DESCRIBED_MAX {
        parts.push(format!("and {} more", risks.len() - DESCRIBED_MAX));
    }
    parts.join("; ")
}

/// The text of the error for a single job that is skipped.
pub fn risky_retry_refusal(id: &str, risks: &[RetryRisk]) -> String {
    format!(
        "job {id} was not retried, because {}; hint: check with `snakepit job show` that this is harmless before you retry it anyway",
        describe_risks(risks)
    )
}
