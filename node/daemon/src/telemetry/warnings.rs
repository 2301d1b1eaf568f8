//! Rate-limited warnings about likely mistakes in how tools are written or called.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use metrics::counter;

use crate::locks::Locked as _;

/// Counts values that a tool overwrote after reading only an older version.
const LOST_UPDATES_METRIC: &str = "snakepit_lost_updates_total";
/// The minimum time between two lost-update warnings for the same tool.
const LOG_INTERVAL: Duration = Duration::from_secs(300);
/// The most tools to warn about per interval. Callers can choose some tool names, so this must be bounded.
const TOOLS_MAX: usize = 100;

/// When each tool's last warning was logged.
type WarningTimes = BTreeMap<String, Instant>;

static LAST_WARNINGS: Mutex<WarningTimes> = Mutex::new(WarningTimes::new());

/// Counts a lost update, and logs a warning unless the tool has had one recently.
pub(crate) fn report_lost_update(tool: &str, variable: &str) {
    counter!(LOST_UPDATES_METRIC).increment(1);
    let mut logged = LAST_WARNINGS.locked();
    if is_due(&mut logged, tool, Instant::now()) {
        tracing::warn!(
            tool,
            variable,
            "a tool overwrote a value that changed after the tool read it, so another caller's update may be lost; hint: declare the parameter as `session: Transaction`, or use session.add or session.append"
        );
    }
}

fn is_due(logged: &mut WarningTimes, tool: &str, now: Instant) -> bool {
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
    fn warnings_are_rate_limited_per_tool() {
        let (mut logged, now) = (WarningTimes::new(), Instant::now());
        assert!(is_due(&mut logged, "a", now));
        assert!(!is_due(&mut logged, "a", now + LOG_INTERVAL / 2));
        assert!(is_due(&mut logged, "b", now + LOG_INTERVAL / 2));
        assert!(is_due(&mut logged, "a", now + LOG_INTERVAL));
        assert_eq!(logged.len(), 2);
    }
}
