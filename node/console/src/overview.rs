//! Shares the totals of jobs and the schedules between requests. They can cover thousands of jobs, and each open page
//! reloads them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use snakepit_client::{Attention, Client, ClientError, DeclaredSchedule, JobTotals, Schedules};
use tokio::sync::Mutex;

/// An overview is reused for this multiple of the time that it took. So it is fresh if few jobs need attention, and
/// cheap if many do.
const REUSE_FACTOR: u32 = 10;
const REUSE_MAX: Duration = Duration::from_secs(30);

pub(crate) struct Overview {
    /// In the order of [`Attention::ALL`].
    pub totals: Result<Vec<(Attention, JobTotals)>, ClientError>,
    pub schedules: Result<Schedules, ClientError>,
    pub declared: Result<Vec<DeclaredSchedule>, ClientError>,
    expires: Instant,
}

/// All requests to a console have the same permissions, so they can share one overview.
#[derive(Default)]
pub(crate) struct OverviewCache(Mutex<Option<Arc<Overview>>>);

impl OverviewCache {
    pub async fn get(&self, client: &Client) -> Arc<Overview> {
        let mut cached = self.0.lock().await;
        let started = Instant::now();
        if let Some(overview) = cached.as_ref().filter(|it| it.expires > started) {
            return overview.clone();
        }
        let totals = join_all(Attention::ALL.map(|attention| client.job_totals(attention)));
        let (totals, schedules, declared) =
            tokio::join!(totals, client.schedules(), client.declared_schedules());
        let totals = Attention::ALL.into_iter().zip(totals);
        let overview = Overview {
            totals: totals
                .map(|(attention, totals)| Ok((attention, totals?)))
                .collect(),
            schedules,
            declared,
            expires: Instant::now() + REUSE_MAX.min(started.elapsed() * REUSE_FACTOR),
        };
        cached.insert(Arc::new(overview)).clone()
    }
}

impl Overview {
    /// The number of a tool's blocked jobs; 0 if it isn't known.
    pub fn blocked(&self, tool: &str) -> u64 {
        let mut totals = self.totals.iter().flatten();
        let blocked = totals.find(|(attention, _)| *attention == Attention::Blocked);
        blocked.map_or(0, |(_, totals)| totals.of(tool))
    }
}
