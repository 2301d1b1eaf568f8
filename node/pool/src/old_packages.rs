//! Refuses Python workers whose package is too old. They get no call, so their jobs wait for an upgraded worker.
//!
//! A pool that the node runs shows the refusal as its problem. An offer exists only while it has workers, so the node keeps
//! a separate list for external workers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use snakepit_proto::cluster::PackageRefusal;
use snakepit_proto::versions::{OLDEST_SUPPORTED, is_before};
use snakepit_proto::worker::Hello;
use tonic::Status;

use crate::error::shorten;
use crate::kind::PoolKind;
use crate::problem::Problem;
use crate::process::worker_process::Process;

/// How long a refused process gets to print the reason and exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of pools whose last refusal is kept.
const REFUSALS_MAX: usize = 256;
/// How long a refusal is kept if its pool gets no worker.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// A refused worker that still exists tries again within this time. Kubernetes delays a restart by up to five minutes.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(6 * 60);

/// The version of a Python package that is too old.
#[derive(Debug)]
pub(crate) struct OldPackage(String);

impl OldPackage {
    /// None if the worker may connect. Other implementations have their own versions, and name no interpreter.
    pub(crate) fn of(hello: &Hello) -> Option<Self> {
        (!hello.python_version.is_empty() && is_before(&hello.sdk_version, OLDEST_SUPPORTED))
            .then(|| Self(shorten(&hello.sdk_version).replace(char::is_control, " ")))
    }

    fn reason(&self) -> String {
        let own = env!("CARGO_PKG_VERSION");
        format!(
            "the worker has version {} of Snakepit's Python package, but nodes need {OLDEST_SUPPORTED} or later; hint: install snakepit-cluster {own} in the worker's Python environment",
            self.0
        )
    }

    /// The answer to the hello. Every old package prints it, and treats this code as permanent.
    pub(crate) fn status(&self) -> Status {
        Status::failed_precondition(self.reason())
    }

    /// End a refused process that the node has started.
    pub(crate) async fn end_worker(self, mut process: Process) -> Problem {
        let _ = tokio::time::timeout(EXIT_TIMEOUT, process.exited()).await;
        process.end().await;
        Problem::new(self.reason(), process.recent_output(), true)
    }
}

/// The last refusal of each fleet and offer, by name.
#[derive(Default)]
pub(crate) struct Refusals(BTreeMap<String, Refusal>);

struct Refusal {
    kind: PoolKind,
    package: OldPackage,
    time: Instant,
}

impl Refusals {
    /// Refuse an old worker and remember it. Any other worker shows that the pool was upgraded.
    pub(crate) fn check(
        &mut self,
        pool: &str,
        kind: PoolKind,
        hello: &Hello,
        time: Instant,
    ) -> Result<(), Status> {
        let is_known = self.0.remove(pool).is_some();
        let Some(package) = OldPackage::of(hello) else {
            return Ok(());
        };
        if !is_known {
            tracing::warn!(pool, "worker refused: {}", package.reason());
        }
        if self.0.len() == REFUSALS_MAX {
            let oldest = self.0.iter().min_by_key(|(_, refusal)| refusal.time);
            let oldest = oldest.map(|(pool, _)| pool.clone());
            self.0.remove(&oldest.unwrap_or_default());
        }
        let status = package.status();
        self.0.insert(
            pool.to_owned(),
            Refusal {
                kind,
                package,
                time,
            },
        );
        Err(status)
    }

    /// Forget the refusal of a pool that has workers, unless an old one may still be trying to connect.
    pub(crate) fn forget_if_idle(&mut self, pool: &str, now: Instant) {
        self.0
            .retain(|name, it| name != pool || now - it.time < RETRY_INTERVAL_MAX);
    }

    pub(crate) fn list(&mut self, now: Instant) -> Vec<PackageRefusal> {
        self.0.retain(|_, it| now - it.time < REFUSAL_AGE_MAX);
        let describe = |(pool, refusal): (&String, &Refusal)| PackageRefusal {
            pool: pool.clone(),
            is_fleet: refusal.kind == PoolKind::Fleet,
            sdk_version: refusal.package.0.clone(),
            age_ms: (now - refusal.time).as_millis() as u64,
        };
        self.0.iter().map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(python_version: &str, sdk_version: &str) -> Hello {
        Hello {
            python_version: python_version.into(),
            sdk_version: sdk_version.into(),
            ..Hello::default()
        }
    }

    fn pools(refusals: &mut Refusals, now: Instant) -> Vec<String> {
        refusals.list(now).into_iter().map(|it| it.pool).collect()
    }

    #[test]
    fn only_python_packages_before_0_10_are_refused() {
        let is_refused = |python, sdk| OldPackage::of(&hello(python, sdk)).is_some();
        for version in ["0", "0.1.0", "0.9.0", "0.9.12", "0.9.0+patched"] {
            assert!(is_refused("3.11.2", version), "{version}");
            assert!(!is_refused("", version), "another language has {version}");
        }
        for version in [
            "0.10.0",
            "0.10.0rc1",
            "0.11.0",
            "0.100.0",
            "1.0.0",
            "main",
            "",
        ] {
            assert!(!is_refused("3.11.2", version), "{version}");
        }
    }

    #[test]
    fn a_refusal_is_kept_until_its_pool_is_upgraded_or_abandoned() {
        let (mut refusals, start) = (Refusals::default(), Instant::now());
        for pool in ["abandoned", "elsewhere", "here"] {
            let result = refusals.check(pool, PoolKind::Fleet, &hello("3", "0.9.0"), start);
            assert_eq!(result.unwrap_err().code(), tonic::Code::FailedPrecondition);
        }
        let result = refusals.check("here", PoolKind::Fleet, &hello("3", "0.10.0"), start);
        assert!(result.is_ok());
        refusals.forget_if_idle("elsewhere", start + RETRY_INTERVAL_MAX / 2);
        assert_eq!(pools(&mut refusals, start), ["abandoned", "elsewhere"]);
        refusals.forget_if_idle("elsewhere", start + RETRY_INTERVAL_MAX);
        assert_eq!(
            pools(&mut refusals, start + RETRY_INTERVAL_MAX),
            ["abandoned"]
        );
        assert!(pools(&mut refusals, start + REFUSAL_AGE_MAX).is_empty());
    }

    #[test]
    fn only_the_latest_refusals_are_kept() {
        let (mut refusals, mut now) = (Refusals::default(), Instant::now());
        for number in (0..=REFUSALS_MAX).rev() {
            now += Duration::from_millis(1);
            let pool = format!("{number:03}");
            let result = refusals.check(&pool, PoolKind::Offer, &hello("3", "0.9.0"), now);
            assert!(result.is_err());
        }
        let expected = Vec::from_iter((0..REFUSALS_MAX).map(|number| format!("{number:03}")));
        assert_eq!(pools(&mut refusals, now), expected);
    }
}
