//! The process's resource usage, from `/proc/self`.

use std::fs;
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

/// Clock ticks per second in `/proc/self/stat`. Linux always uses 100 there, whatever the kernel's timer frequency.
const TICKS_PER_SECOND: f64 = 100.0;

/// The only one of the [`gauges`] that is exposed as a counter.
pub(super) const CPU_SECONDS: &str = "process_cpu_seconds_total";

/// The time of first use, since the Unix epoch.
static START: LazyLock<Duration> = LazyLock::new(|| UNIX_EPOCH.elapsed().unwrap_or_default());

/// Each gauge's name and current value, or `None` if it can't be read. The names match Prometheus's client libraries.
pub(super) fn gauges() -> [(&'static str, Option<f64>); 5] {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Reading the directory opens one descriptor itself.
    let open_fds = fs::read_dir("/proc/self/fd").map(|dir| dir.count().saturating_sub(1) as f64);
    let resident_bytes = status_field(&status, "VmRSS:").map(|kib| kib * 1024.0);
    [
        ("process_resident_memory_bytes", resident_bytes),
        (CPU_SECONDS, cpu_seconds(&stat)),
        ("process_open_fds", open_fds.ok()),
        ("process_threads", status_field(&status, "Threads:")),
        ("process_start_time_seconds", Some(START.as_secs_f64())),
    ]
}

/// The number in a field of `/proc/self/status`.
fn status_field(status: &str, name: &str) -> Option<f64> {
    let rest = status.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// The sum of `utime` and `stime`, fields 14 and 15 of `/proc/self/stat`. The process name in field 2 may contain any
/// character, so fields are counted from the last parenthesis.
pub(super) fn cpu_seconds(stat: &str) -> Option<f64> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user + system) / TICKS_PER_SECOND)
}
