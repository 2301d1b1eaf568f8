//! Reports tools that may undo the changes of other callers.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use metrics::counter;

use crate::locks::Locked as _;

/// Values that a tool call has replaced, although it had only read an earlier version.
const LOST_UPDATES: &str = "snakepit_lost_updates_total";
/// Minimum time between two log lines about the same tool.
const LOG_INTERVAL: Duration = Duration::from_secs(300);
/// Maximum number of tools in the log in this time. Callers can choose the names of some tools.
const TOOLS_MAX: usize = 100;

/// When each tool was last in the log.
type Logged = BTreeMap<String, Instant>;

static LOGGED: Mutex<Logged> = Mutex::new(Logged::new());

/// Count a lost update, and write a log line unless the tool had one recently.
pub(crate) fn report(tool: &str, variable: &str) {
    counter!(LOST_UPDATES).increment(1);
    let mut logged = LOGGED.locked();
    if is_due(&mut logged, tool, Instant::now()) {
        tracing::warn!(
            tool,
            variable,
            "a tool overwrote a value that changed after the tool read it, so another caller's update may be lost; hint: declare the parameter as `session: Transaction`, or use session.add or session.append"
        );
    }
}

fn is_due(logged: &mut Logged, tool: &str, now: Instant) -> bool {
    logged.retain(|_, last| now.duration_since(*last) < LOG_INTERVAL);
    if logged.contains_key(tool) || logged.len() == TOOLS_MAX {
        return false;
    }
    logged.insert(tool.to_owned(), now);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tool_has_a_line_from_time_to_time() {
        let (mut logged, now) = (Logged::new(), Instant::now());
        assert!(is_due(&mut logged, "a", now));
        assert!(!is_due(&mut logged, "a", now + LOG_INTERVAL / 2));
        assert!(is_due(&mut logged, "b", now + LOG_INTERVAL / 2));
        assert!(is_due(&mut logged, "a", now + LOG_INTERVAL));
        assert_eq!(logged.len(), 2);
    }
}
