//! Prints the output of workers.

use serde_json::json;
use snakepit_client::WorkerLogLine;

use crate::output::line;
use crate::{Context, Result};

/// Print a line of a worker after a prefix, or as a JSON object.
pub(crate) fn print(context: &Context, node: u64, prefix: &str, entry: &WorkerLogLine) -> Result {
    if context.is_json() {
        return context.json_line(&json!({
            "time_ms": entry.time_ms, "node": node, "pool": entry.pool, "worker": entry.worker_id, "text": entry.text,
        }));
    }
    let mut parts = unfolded(&entry.text).into_iter();
    parts.try_for_each(|part| line(&format!("{prefix}{part}")))
}

/// The worker runtime folds each of its log records into one line. Tracebacks are easier to read without that.
fn unfolded(text: &str) -> Vec<&str> {
    let logger = text.split(' ').nth(1).unwrap_or_default();
    match logger.starts_with("snakepit.") {
        true => text.split("\\n").collect(),
        false => vec![text],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_records_of_the_runtime_are_unfolded() {
        let record = r"ERROR snakepit.worker: failed\n  File";
        assert_eq!(
            unfolded(record),
            ["ERROR snakepit.worker: failed", "  File"]
        );
        let printed = r"INFO tool.open [c1]: C:\new";
        assert_eq!(unfolded(printed), [printed]);
    }
}
