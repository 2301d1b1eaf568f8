//! Routes that select jobs with one set of filters, to list, retry, cancel or stop them.

use std::collections::HashMap;
use std::mem::take;
use std::sync::Mutex;

use axum::Json;
use futures_util::{StreamExt as _, stream};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use snakepit_client::{
    BulkAction, BulkOrder, Job as ListedJob, refuses_retry, risky_retry_refusal,
};
use snakepit_machine::{Rejection, RejectionKind};
use snakepit_proto::session::{
    CancelJobsRequest, ListJobsRequest, RerunJobRequest, StopJobRequest,
};

use super::jobs::{Job, admit_rerun};
use super::retry_plans::{RetryPlan, RetryRisk, is_forced};
use super::{Caller, Limit, Paged, Problem, Result, Time, page};
use crate::failure::{ErrorKind, Failure};
use crate::locks::Locked as _;
use crate::services::jobs;
use crate::web::client::jobs_method;

/// Maximum number of jobs that one request changes.
const CHANGED_MAX: usize = 10_000;
/// Maximum number of its reads, or of its independent changes, that run at once.
const CONCURRENT_MAX: usize = 64;

/// Defines a query type with the filters of jobs plus its own parameters.
macro_rules! with_filters {
    ($name:ident { $($fields:tt)* }) => {
        #[derive(Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub(super) struct $name {
            session: Option<String>,
            /// Besides the states: `open`; `asking` for the workflows with a question for you; `blocked`.
            #[serde(default)]
            state: Vec<String>,
            #[serde(default)]
            tool: String,
            $($fields)*
            /// Only jobs that `NAME` or `NAME/…` has submitted or retried.
            #[schemars(length(min = 1))]
            user: Option<String>,
            /// A pattern for the job's name, such as `order-*`.
            #[serde(default)]
            name: String,
            /// Text that the job's reason contains, in any case.
            #[serde(default)]
            reason: String,
            /// Only jobs that finished at or after this time. For unfinished jobs, the submit counts.
            since: Option<Time>,
            /// Only jobs that finished before this time. For unfinished jobs, the submit counts.
            until: Option<Time>,
        }

        impl $name {
            fn take_filters(&mut self) -> Result<ListJobsRequest> {
                // An unset variable in a script must not select everybody's jobs.
                if self.user.as_deref() == Some("") {
                    return Err(Problem::invalid(
                        "user is empty; hint: omit it to select the jobs of all users",
                    ));
                }
                Ok(ListJobsRequest {
                    user: self.user.take().unwrap_or_default(),
                    session_id: self.session.take().unwrap_or_default(),
                    states: take(&mut self.state),
                    tool: take(&mut self.tool),
                    name: take(&mut self.name),
                    reason: take(&mut self.reason),
                    since_ms: Time::parse_ms(self.since.take())?,
                    until_ms: Time::parse_ms(self.until.take())?,
                    ..ListJobsRequest::default()
                })
            }
        }
    };
}

with_filters!(ListQuery {
    #[serde(default)]
    limit: Limit,
    /// The `next_page` value from the previous page.
    #[serde(default)]
    page: String,
    /// Include the jobs' arguments. Pages may then be shorter.
    #[serde(default)]
    arguments: bool,
});

with_filters!(EndQuery {
    /// List the selected jobs without changing them.
    #[serde(default)]
    dry_run: bool,
});

with_filters!(RetryQuery {
    /// List the selected jobs and their plans without changing them.
    #[serde(default)]
    dry_run: bool,
    /// As in retry_job. Jobs that did not reach this step are left out.
    #[serde(default)]
    from_step: String,
    /// Retry the jobs with risks too. Otherwise, they are skipped and count as failed.
    #[serde(default)]
    force: bool,
    /// True: skipped jobs don't count as failed. False means `force`.
    #[serde(default)]
    skip_risky: Option<bool>,
});

pub(super) async fn list(caller: Caller, mut query: ListQuery, (): ()) -> Paged<Job> {
    let filters = query.take_filters()?;
    let request = ListJobsRequest {
        page_size: query.limit.0.into(),
        page_token: query.page,
        with_submit: query.arguments,
        ..filters
    };
    let listing = caller.read(request, jobs::list_jobs).await?;
    let jobs = listing.jobs.iter().map(Job::without_values);
    page(jobs.map(Ok), listing.next_page_token)
}

#[derive(Serialize, JsonSchema)]
pub(super) struct JobChanges {
    /// The selected jobs, in the order of their changes. Independent sessions are changed concurrently.
    items: Vec<JobChange>,
    /// The number of items with an error.
    failed: usize,
}

#[derive(Serialize, JsonSchema)]
struct JobChange {
    id: String,
    /// False in a dry run, after an error, and if the job was skipped or had already finished.
    changed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Problem>,
    /// Only in the dry run of a retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<RetryPlan>,
    /// The risks of its retry, if it has any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    risks: Vec<RetryRisk>,
    /// Only for a retry: whether the job is left out because of its risks.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<bool>,
}

pub(super) async fn retry(
    mut caller: Caller,
    mut query: RetryQuery,
    (): (),
) -> Result<Json<JobChanges>> {
    let filters = query.take_filters()?;
    let mut action = BulkAction::Retry;
    if !query.from_step.is_empty() {
        admit_rerun(&mut caller).await?;
        action = BulkAction::Rerun;
    }
    let bulk = Bulk {
        caller,
        action,
        from_step: query.from_step,
        force: is_forced(query.force, query.skip_risky)?,
        skip_risky: query.skip_risky == Some(true),
        dry_run: query.dry_run,
    };
    bulk.run(filters).await
}

pub(super) async fn cancel(caller: Caller, query: EndQuery, (): ()) -> Result<Json<JobChanges>> {
    end(caller, query, BulkAction::Cancel).await
}

pub(super) async fn stop(caller: Caller, query: EndQuery, (): ()) -> Result<Json<JobChanges>> {
    end(caller, query, BulkAction::Stop).await
}

async fn end(caller: Caller, mut query: EndQuery, action: BulkAction) -> Result<Json<JobChanges>> {
    let bulk = Bulk {
        caller,
        action,
        from_step: String::new(),
        force: false,
        skip_risky: false,
        dry_run: query.dry_run,
    };
    bulk.run(query.take_filters()?).await
}

/// One request that changes many jobs.
struct Bulk {
    caller: Caller,
    action: BulkAction,
    from_step: String,
    force: bool,
    skip_risky: bool,
    dry_run: bool,
}

/// What the changes so far mean for the remaining ones.
struct Progress {
    order: BulkOrder,
    has_outage: bool,
}

impl Progress {
    fn check_may_change(&self, job: &ListedJob) -> Result<()> {
        match self.order.obstacle(&job.id()) {
            _ if self.has_outage => Err(skipped("the cluster is unavailable")),
            Some(obstacle) => Err(skipped(&format!("{obstacle}, which was not changed"))),
            None => Ok(()),
        }
    }

    fn add_failure(&mut self, job: &ListedJob, problem: &Problem) {
        self.has_outage |= is_outage(problem);
        self.order.add_failure(&job.id());
    }
}

impl Bulk {
    async fn run(self, filters: ListJobsRequest) -> Result<Json<JobChanges>> {
        let selected = self.select(filters).await?;
        let order = self.read_order(&selected).await?;
        let selected = order.sort(selected);
        let progress = Mutex::new(Progress {
            order,
            has_outage: false,
        });
        let mut changes = HashMap::new();
        // The end of a running job frees a slot, which a ready job of any session could take.
        for stage in selected.chunk_by(|a, b| !self.action.ends_jobs() || a.state == b.state) {
            let sequences = progress.locked().order.independent(stage);
            let runs = stream::iter(sequences).map(|jobs| self.change_in_order(jobs, &progress));
            let mut runs = runs.buffer_unordered(CONCURRENT_MAX).boxed();
            while let Some(items) = runs.next().await {
                changes.extend(items.into_iter().map(|item| (item.id.clone(), item)));
            }
        }
        let ids = selected.iter().map(|job| job.id().to_string());
        let items = Vec::from_iter(ids.filter_map(|id| changes.remove(&id)));
        if items.is_empty() && !selected.is_empty() {
            let message = format!(
                "none of the matching jobs has reached {}; hint: check the step's name",
                self.from_step
            );
            return Err(Failure::from(Rejection::new(RejectionKind::NotFound, message)).into());
        }
        let failed = items.iter().filter(|item| item.error.is_some()).count();
        Ok(Json(JobChanges { items, failed }))
    }

    async fn select(&self, mut request: ListJobsRequest) -> Result<Vec<ListedJob>> {
        let states = self.action.states();
        if request == ListJobsRequest::default() {
            return Err(Problem::invalid(format!(
                "the request has no filter; hint: to select all jobs, pass state={}",
                states[0]
            )));
        }
        if let Some(state) = request
            .states
            .iter()
            .find(|state| !states.contains(&state.as_str()))
        {
            return Err(Problem::invalid(format!(
                "this route does not apply to {state:.50} jobs; hint: use {}",
                states.join(", ")
            )));
        }
        if request.states.is_empty() {
            request.states.push(states[0].to_owned());
        }
        let mut selected = Vec::new();
        while selected.len() <= CHANGED_MAX {
            let page = self
                .caller
                .client
                .request(jobs_method("ListJobs"), request.clone(), jobs::list_jobs)
                .await?;
            selected.extend(page.jobs.into_iter().map(ListedJob));
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() && selected.len() <= CHANGED_MAX {
                return Ok(selected);
            }
        }
        Err(Problem::invalid(format!(
            "more than {CHANGED_MAX} jobs match, so none was changed; hint: narrow the filters, or use the CLI"
        )))
    }

    async fn read_order(&self, selected: &[ListedJob]) -> Result<BulkOrder> {
        let requests = selected
            .iter()
            .filter_map(|job| self.action.dependencies_request(job));
        let (client, method) = (&self.caller.client, jobs_method("GetJob"));
        let reads = stream::iter(requests).map(|it| client.request(method, it, jobs::get_job));
        let mut reads = reads.buffer_unordered(CONCURRENT_MAX).boxed();
        let mut order = BulkOrder::new(self.action);
        while let Some(read) = reads.next().await {
            match read.map_err(Problem::from) {
                Ok(job) => order.add_dependencies(&ListedJob(job)),
                Err(problem) if is_outage(&problem) => return Err(problem),
                // For example, it was deleted meanwhile. Its change reports that.
                Err(_) => {}
            }
        }
        Ok(order)
    }

    /// Changes related jobs one at a time. A rerun leaves out those that haven't reached its step.
    async fn change_in_order(
        &self,
        jobs: Vec<&ListedJob>,
        progress: &Mutex<Progress>,
    ) -> Vec<JobChange> {
        let (mut caller, mut items) = (self.caller.clone(), Vec::new());
        for job in jobs {
            let mut item = JobChange {
                id: job.id().to_string(),
                changed: false,
                error: None,
                plan: None,
                risks: Vec::new(),
                skipped: None,
            };
            let mut result = progress.locked().check_may_change(job);
            if result.is_ok() {
                result = self.change(&mut caller, job, &mut item).await;
            }
            if let Err(problem) = result {
                if self.action == BulkAction::Rerun
                    && problem.0.kind == ErrorKind::NotFound.as_str()
                {
                    continue;
                }
                progress.locked().add_failure(job, &problem);
                item.error = Some(problem);
            }
            items.push(item);
        }
        items
    }

    async fn change(
        &self,
        caller: &mut Caller,
        job: &ListedJob,
        item: &mut JobChange,
    ) -> Result<()> {
        let (session_id, name, position) = (job.session_id.clone(), job.name.clone(), job.position);
        match self.action {
            BulkAction::Cancel | BulkAction::Stop if self.dry_run => {}
            BulkAction::Cancel => {
                let request = CancelJobsRequest {
                    session_id,
                    names: vec![name],
                    position,
                };
                let response = caller.try_write(&job.session_id, request, jobs::cancel_jobs);
                item.changed = !response.await?.cancelled.is_empty();
            }
            BulkAction::Stop => {
                let request = StopJobRequest {
                    session_id,
                    name,
                    position,
                };
                let response = caller.try_write(&job.session_id, request, jobs::stop_job);
                item.changed = response.await?.stopped;
            }
            BulkAction::Retry | BulkAction::Rerun => {
                let request = RerunJobRequest {
                    session_id,
                    name,
                    position,
                    from_step: self.from_step.clone(),
                    force: self.force,
                    ..RerunJobRequest::default()
                };
                let plan = match caller.read(request.clone(), jobs::plan_retry).await {
                    Err(problem) if self.dry_run || !self.force => return Err(problem),
                    plan => plan.unwrap_or_default(),
                };
                let refusal = refuses_retry(&plan.risks, self.force)
                    .then(|| risky_retry_refusal(&item.id, &plan.risks));
                let plan = RetryPlan::from(plan);
                item.risks.clone_from(&plan.risks);
                item.skipped = Some(refusal.is_some());
                if self.dry_run {
                    item.plan = Some(plan);
                } else if let Some(refusal) = refusal {
                    item.error = (!self.skip_risky).then(|| Failure::Refused(refusal).into());
                } else {
                    caller
                        .try_write(&job.session_id, request, jobs::rerun_job)
                        .await?;
                    item.changed = true;
                }
            }
        }
        Ok(())
    }
}

fn skipped(why: &str) -> Problem {
    Failure::Refused(format!("skipped, because {why}; hint: fix that first")).into()
}

fn is_outage(problem: &Problem) -> bool {
    let kinds = [
        ErrorKind::Unavailable,
        ErrorKind::Unknown,
        ErrorKind::Deadline,
    ];
    kinds.map(ErrorKind::as_str).contains(&problem.0.kind)
}
