//! Operations on many objects: paginated lists, and concurrent deletions.

use std::cell::Cell;
use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use serde_json::json;
use snakepit_client::{ClientError, Indexed, Job, Page};

use crate::input::or_unlimited;
use crate::output::line;
use crate::{Context, Error, Result, failed, note};

/// Maximum number of objects in one request.
const PAGE_SIZE: u32 = 1_000;
/// Maximum number of concurrent deletions. A node batches them into one disk write.
pub(crate) const DELETIONS_MAX: usize = 64;

/// Fetch all pages of a list, but at most `limit` objects; 0 for all. `fetch` gets the size and the token of a page. If
/// there are more objects than the limit, this prints a message.
pub(crate) async fn list<T>(
    limit: usize,
    fetch: impl AsyncFn(u32, &str) -> Result<Indexed<Page<T>>, ClientError>,
) -> Result<Vec<T>> {
    let mut objects = Vec::new();
    let collect = |object| {
        objects.push(object);
        Ok(())
    };
    for_each(limit, fetch, collect).await?;
    Ok(objects)
}

/// Like [`list`], with only one page in memory.
pub(crate) async fn for_each<T>(
    limit: usize,
    fetch: impl AsyncFn(u32, &str) -> Result<Indexed<Page<T>>, ClientError>,
    mut visit: impl FnMut(T) -> Result,
) -> Result {
    let limit = or_unlimited(limit);
    let (mut count, mut token) = (0, String::new());
    while count < limit {
        let remaining = u32::try_from(limit - count).unwrap_or(u32::MAX);
        let page = fetch(remaining.min(PAGE_SIZE), &token).await?.value;
        count += page.items.len();
        page.items.into_iter().try_for_each(&mut visit)?;
        token = page.next;
        if token.is_empty() {
            return Ok(());
        }
    }
    note!("showing only the first {limit}; --limit 0 lists all");
    Ok(())
}

/// The objects to delete.
#[derive(Debug, clap::Args)]
pub(crate) struct Targets {
    /// Names or ids to delete
    #[arg(required_unless_present = "matching")]
    pub names: Vec<String>,
    /// Also delete everything that matches this pattern (wildcards: * and ?)
    #[arg(long, value_name = "PATTERN")]
    pub matching: Option<String>,
}

impl Targets {
    /// The given names, and those that match the pattern. `fetch` gets the pattern, and the size and the token of a
    /// page.
    pub async fn resolve<T>(
        self,
        fetch: impl AsyncFn(&str, u32, &str) -> Result<Indexed<Page<T>>, ClientError>,
        name: impl Fn(T) -> String,
    ) -> Result<Vec<String>> {
        let mut names = self.names;
        if let Some(pattern) = &self.matching {
            // Nodes treat an empty pattern as `*`.
            if pattern.is_empty() {
                return Err(
                    Error::usage("--matching is empty").hint("use '*' to delete everything")
                );
            }
            let found = list(0, async |size, token| fetch(pattern, size, token).await).await?;
            if found.is_empty() {
                note!("nothing matches {pattern}");
            }
            let found = found.into_iter().map(name);
            let found: Vec<_> = found.filter(|name| !names.contains(name)).collect();
            names.extend(found);
        }
        Ok(names)
    }
}

/// Delete objects concurrently, and report those that did not exist. `delete` returns whether an object existed. After
/// an error, no new deletion starts, but those in flight are still reported.
pub(crate) async fn delete(
    context: &Context,
    kind: &str,
    names: &[String],
    concurrency: usize,
    delete: impl AsyncFn(&str) -> Result<bool, ClientError>,
) -> Result {
    let delete = async |name: &str| {
        let deleted = delete(name).await?.then(|| name.to_owned());
        Ok((Vec::from_iter(deleted), Vec::new()))
    };
    delete_with_jobs(context, kind, names, concurrency, None, delete).await
}

/// A field in JSON, and which of the affected jobs it lists.
type JobsField = (&'static str, fn(&Job) -> bool);

/// How a deletion reports the jobs that it affects.
pub(crate) struct AffectedJobs {
    pub fields: &'static [JobsField],
    /// The message for each job.
    pub message: fn(&Job) -> String,
}

/// Like [`delete`], but `delete` returns the names of all objects that it has deleted, and the affected jobs.
pub(crate) async fn delete_with_jobs(
    context: &Context,
    kind: &str,
    names: &[String],
    concurrency: usize,
    affected: Option<AffectedJobs>,
    delete: impl AsyncFn(&str) -> Result<(Vec<String>, Vec<Job>), ClientError>,
) -> Result {
    let (mut all_jobs, mut reported) = (Vec::new(), BTreeSet::new());
    let (mut deleted, mut missing, mut failure) = (Vec::new(), Vec::new(), None);
    let has_failed = Cell::new(false);
    let remaining = names.iter().take_while(|_| !has_failed.get());
    let deletions = remaining.map(async |name| (name, delete(name).await));
    let mut results = std::pin::pin!(stream::iter(deletions).buffered(concurrency));
    while let Some((name, result)) = results.next().await {
        match result {
            Ok((mut names, jobs)) => {
                missing.push(name.as_str());
                names.retain(|name| reported.insert(name.clone()));
                if context.is_json() {
                    deleted.extend(names);
                    all_jobs.extend(jobs);
                    continue;
                }
                for name in names {
                    line(&format!("deleted {name}"))?;
                }
                if let Some(affected) = &affected {
                    for job in &jobs {
                        note!("{}", (affected.message)(job));
                    }
                }
            }
            Err(error) => {
                has_failed.set(true);
                failure.get_or_insert(Error::from(error));
            }
        }
    }
    // An object may have been deleted with another one, before its own turn.
    missing.retain(|name| !reported.contains(*name));
    if context.is_json() {
        let mut json = json!({ "asked": names, "deleted": deleted, "missing": missing });
        for (field, is_listed) in affected.iter().flat_map(|affected| affected.fields) {
            let listed = all_jobs.iter().filter(|job| is_listed(job));
            json[*field] = listed.map(|job| job.id().to_string()).collect();
        }
        context.json(&json)?;
    }
    match failure {
        Some(error) => Err(error),
        None if missing.is_empty() => Ok(()),
        None => {
            let error = failed!("there is no {kind} {}", missing.join(", "));
            let is_pattern = missing.iter().any(|name| name.contains(['*', '?']));
            Err(match is_pattern {
                true => error.hint("to delete by a pattern, use --matching"),
                false => error,
            })
        }
    }
}
