//! Checks the data directory: write access, free space and the time of an fsync.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::statvfs;
use snakepit_local::Layout;
use snakepit_local::check::{Check, Checks, Verdict};

/// Less free space is an error, because a log segment and a snapshot hardly fit.
const SPACE_MIN_BYTES: u64 = 256 << 20;
/// Less free space is a warning.
const SPACE_GOOD_BYTES: u64 = 2 << 30;
/// Number of writes to time.
const FSYNCS: usize = 20;
/// Size of each write.
const FSYNC_BYTES: usize = 4_096;
/// A longer median time is a warning, because each change waits for an fsync on two nodes.
const FSYNC_GOOD: Duration = Duration::from_millis(20);

pub(super) fn checks(layout: &Layout) -> Vec<Check> {
    let mut checks = Checks::new("disk");
    let existing = layout.dir().ancestors().find(|parent| parent.is_dir());
    let dir = existing.unwrap_or(Path::new("/"));
    let path = dir.display();
    let times = match tempfile::tempfile_in(dir).and_then(time_writes) {
        Ok(times) => times,
        Err(error) => {
            let found = format!("{path}: {error}");
            let remedy = "use a writable directory with --dir, or change the owner of this one";
            checks.fail("data directory", found, remedy);
            return checks.checks;
        }
    };
    let found = if dir == layout.dir() {
        format!("{path} is writable")
    } else {
        let wanted = layout.dir().display();
        format!("{wanted} does not exist yet, {path} is writable")
    };
    checks.ok("data directory", found);
    match statvfs(dir) {
        Ok(stats) => space(&mut checks, stats.f_bavail.saturating_mul(stats.f_frsize)),
        Err(error) => checks.warn("space", error.to_string(), "check with `df`"),
    }
    fsync(&mut checks, times);
    checks.checks
}

fn space(checks: &mut Checks, free: u64) {
    let verdict = match free {
        _ if free < SPACE_MIN_BYTES => Verdict::Fail,
        _ if free < SPACE_GOOD_BYTES => Verdict::Warn,
        _ => Verdict::Ok,
    };
    let found = format!("{} MiB are free", free >> 20);
    let remedy = "free up disk space, or use --dir to choose a directory on another file system";
    checks.add("space", verdict, found, remedy);
}

fn fsync(checks: &mut Checks, mut times: Vec<Duration>) {
    times.sort();
    let (Some(maximum), Some(median)) = (times.last(), times.get(times.len() / 2)) else {
        return;
    };
    let is_slow = *median > FSYNC_GOOD;
    let verdict = if is_slow { Verdict::Warn } else { Verdict::Ok };
    let ms = |time: &Duration| time.as_secs_f64() * 1_000.0;
    let found = format!("median {:.1} ms, maximum {:.1} ms", ms(median), ms(maximum));
    let remedy = "use a local SSD: every write waits for an fsync";
    checks.add("fsync", verdict, found, remedy);
}

/// Time several writes with fsync.
fn time_writes(mut file: File) -> io::Result<Vec<Duration>> {
    let bytes = [0_u8; FSYNC_BYTES];
    let times = (0..FSYNCS).map(|_| {
        let began = Instant::now();
        file.write_all(&bytes)?;
        file.sync_data()?;
        Ok(began.elapsed())
    });
    times.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_file_remains() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(Some(&dir.path().join("a/b"))).unwrap();
        let checks = checks(&layout);
        assert_eq!(checks[0].verdict, Verdict::Ok);
        assert_eq!(checks.len(), 3);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn slow_and_full_disks_are_reported() {
        let mut checks = Checks::new("disk");
        for mib in [100, 1_000, 3_000] {
            space(&mut checks, mib << 20);
        }
        fsync(&mut checks, vec![Duration::from_millis(21); 3]);
        fsync(&mut checks, [1, 2, 90].map(Duration::from_millis).into());
        let checks = checks.checks;
        let verdicts: Vec<_> = checks.iter().map(|c| c.verdict).collect();
        use Verdict::{Fail, Ok, Warn};
        assert_eq!(verdicts, [Fail, Warn, Ok, Warn, Ok]);
        assert_eq!(checks[4].found, "median 2.0 ms, maximum 90.0 ms");
    }
}
