//! Reports options of calls and jobs that also become arguments of their tool.

use std::collections::BTreeSet;
use std::sync::Mutex;

use crate::locks::Locked as _;

/// Maximum number of tools that a node reports.
const TOOLS_MAX: usize = 1_000;

static REPORTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Write a log line, once for each tool.
pub(crate) fn report(tool: &str, option: &str) {
    let mut reported = REPORTED.locked();
    if reported.len() < TOOLS_MAX && reported.insert(tool.to_owned()) {
        tracing::warn!(
            tool,
            option,
            "a keyword was used both as an option of the call and as an argument of the tool; hint: to keep them apart, pass `options=`, or use call_with, stream_with or submit_with"
        );
    }
}
