//! Resource usage of the process, from `/proc/self`.

use std::fs;
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

/// Clock ticks per second in `/proc/self/stat`. Linux always uses 100 there, independent of the kernel's timer.
const TICKS_PER_SECOND: f64 = 100.0;

/// The only one of [`gauges`] that is a counter for its readers.
pub(super) const CPU_SECONDS: &str = "process_cpu_seconds_total";

/// The time of the first use, since 1970.
static START: LazyLock<Duration> = LazyLock::new(|| UNIX_EPOCH.elapsed().unwrap_or_default());

/// Name and current value of each gauge. A value is `None` if it cannot be read. The names are the same as
/// in Prometheus's client libraries.
pub(super) fn gauges() -> [(&'static str, Option<f64>); 5] {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Reading the directory opens one descriptor.
    let open_fds = fs::read_dir("/proc/self/fd").map(|dir| dir.count().saturating_sub(1) as f64);
    [
        (
            "process_resident_memory_bytes",
            status_field(&status, "VmRSS:").map(|kib| kib * 1024.0),
        ),
        (CPU_SECONDS, cpu_seconds(&stat)),
        ("process_open_fds", open_fds.ok()),
        ("process_threads", status_field(&status, "Threads:")),
        ("process_start_time_seconds", Some(START.as_secs_f64())),
    ]
}

/// The number after a name in `/proc/self/status`.
fn status_field(status: &str, name: &str) -> Option<f64> {
    let rest = status.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// The sum of `utime` and `stime` in `/proc/self/stat`, fields 14 and 15. The process name in field 2 may contain any
/// characters, so fields are counted from the last parenthesis.
pub(super) fn cpu_seconds(stat: &str) -> Option<f64> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user + system) / TICKS_PER_SECOND)
}
