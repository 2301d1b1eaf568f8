//! Searches that take several pages of jobs, and hold only what they need.

use std::cmp::Reverse;

use super::{Job, JobPage, JobQuery, PAGE_MAX};
use crate::error::Result;
use crate::{Client, ClientError};

impl Client {
    /// All jobs that match and that `keep` accepts. `on_page` is called after each page.
    pub async fn filter_jobs(
        &self,
        query: &JobQuery,
        keep: impl Fn(&Job) -> bool,
        mut on_page: impl FnMut(),
    ) -> Result<Vec<Job>> {
        let add = |jobs: &mut Vec<Job>, page: JobPage| {
            jobs.extend(page.jobs.into_iter().filter(&keep));
            on_page();
            true
        };
        Ok(self.fold_jobs(query.clone(), PAGE_MAX, add).await?.0)
    }

    /// The newest `limit` jobs that match, open ones first. If the node doesn't sort them, this reads all matches. `on_page`
    /// is called after each page.
    pub async fn newest_jobs(
        &self,
        query: &JobQuery,
        limit: usize,
        mut on_page: impl FnMut(),
    ) -> Result<Vec<Job>> {
        let keep_newest = |jobs: &mut Vec<Job>| {
            jobs.sort_by_key(|job| {
                let is_open = job.is_open();
                let time_ms = if is_open {
                    job.submitted_ms
                } else {
                    job.ended_ms
                };
                Reverse((is_open, time_ms, job.position))
            });
            jobs.truncate(limit);
        };
        let add = |jobs: &mut Vec<Job>, page: JobPage| {
            jobs.extend(page.jobs);
            if jobs.len() / 2 > limit {
                keep_newest(jobs);
            }
            on_page();
            !page.newest_first || jobs.len() < limit
        };
        let query = JobQuery {
            newest_first: true,
            ..query.clone()
        };
        let size = limit.min(PAGE_MAX as usize) as u32;
        let (mut jobs, _) = self.fold_jobs(query, size, add).await?;
        keep_newest(&mut jobs);
        Ok(jobs)
    }

    /// Add pages to a value while `add` returns true. Also returns whether the list has ended. `size` is that of the first
    /// page.
    pub(super) async fn fold_jobs<T: Default>(
        &self,
        mut query: JobQuery,
        mut size: u32,
        mut add: impl FnMut(&mut T, JobPage) -> bool,
    ) -> Result<(T, bool)> {
        let (mut value, mut token) = (T::default(), String::new());
        loop {
            let page = match self.find_jobs(&query, size, &token).await {
                // After a failover, the node may have no index. Every node can list jobs by id.
                Err(ClientError::Invalid(_)) if query.newest_first && !token.is_empty() => {
                    (value, token, query.newest_first) = (T::default(), String::new(), false);
                    continue;
                }
                page => page?,
            };
            (token, size) = (page.next.clone(), PAGE_MAX);
            if !add(&mut value, page) || token.is_empty() {
                return Ok((value, token.is_empty()));
            }
        }
    }
}
