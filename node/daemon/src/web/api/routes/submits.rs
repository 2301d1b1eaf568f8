//! The route that submits a job, and the job options that it shares with commits.

use percent_encoding::utf8_percent_encode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use snakepit_client::JobId;
use snakepit_proto::session::{CommitRequest, Submit};

use super::retry_plans::RetryRisk;
use super::tools::Target;
use super::{Accepted, Caller, Result, Time, Value};
use crate::jobs::call_to_submit;
use crate::services::jobs;
use crate::web::api::input::{Input as _, Object};
use crate::web::api::openapi::URL_ESCAPES;

/// Defines a type with the job options plus its own fields. With `flatten`, serde couldn't parse numbers in queries.
macro_rules! with_job_options {
    ($name:ident { $($fields:tt)* }) => {
        #[derive(Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub(super) struct $name {
            tool: String,
            $($fields)*
            /// Run the job only in this pool.
            pool: Option<String>,
            /// Cancel and replace any job with this name.
            replace: Option<bool>,
            delay_ms: Option<u64>,
            start_at: Option<Time>,
            /// Five fields and an optional time zone, such as `30 2 * * * Europe/Berlin`.
            cron: Option<String>,
            /// Dependencies: names of jobs in the same session that must finish first.
            when_ended: Option<Vec<String>>,
            /// Whether the job is safe to restart if its worker or node is lost.
            idempotent: Option<bool>,
            /// Number of retries after an exception or a timeout.
            retries: Option<u32>,
            /// Delay before the first retry. It doubles each time (exponential backoff).
            retry_delay_ms: Option<u64>,
            /// Timeout for each attempt.
            timeout_ms: Option<u64>,
        }

        impl $name {
            async fn build_submit(
                self,
                caller: &Caller,
                (session, name): (&str, String),
                arguments: Object,
            ) -> Result<Submit> {
                let (tool, pool) = (&self.tool, &self.pool.unwrap_or_default());
                let call = Target { tool, session, pool }.request(caller, arguments, None).await?;
                Ok(Submit {
                    replace: self.replace == Some(true),
                    delay_ms: self.delay_ms.unwrap_or(0),
                    start_at_ms: Time::parse_ms(self.start_at)?,
                    cron: self.cron.unwrap_or_default(),
                    when_ended: self.when_ended.unwrap_or_default(),
                    idempotent: self.idempotent,
                    retries: self.retries,
                    retry_delay_ms: self.retry_delay_ms,
                    timeout_ms: self.timeout_ms,
                    ..call_to_submit(call, name)
                })
            }
        }
    };
}

with_job_options!(SubmitQuery {
    session: Option<String>,
    /// If the session has an equal job with this name, nothing happens.
    name: Option<String>,
});

with_job_options!(NewJob {
    /// If the session has an equal job with this name, it is not submitted again.
    name: String,
    #[schemars(with = "Option<std::collections::BTreeMap<String, Value>>")]
    arguments: Option<Value>,
});

impl NewJob {
    pub(super) async fn into_submit(mut self, caller: &Caller, session: &str) -> Result<Submit> {
        let text = self.arguments.take().map(|json| json.text().to_owned());
        let arguments = Object::read(text.unwrap_or_default().into())?;
        let name = self.name.clone();
        self.build_submit(caller, (session, name), arguments).await
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Submitted {
    /// `NAME@SESSION`.
    id: String,
    /// Only after a retry that had risks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) risks: Vec<RetryRisk>,
}

pub(super) fn accepted(id: String) -> Accepted<Submitted> {
    let location = format!("/v1/job?id={}", utf8_percent_encode(&id, URL_ESCAPES));
    Accepted(
        Submitted {
            id,
            risks: Vec::new(),
        },
        location,
    )
}

pub(super) async fn submit(
    caller: Caller,
    mut query: SubmitQuery,
    arguments: Object,
) -> Result<Accepted<Submitted>> {
    let session = query.session.take().unwrap_or_default();
    let name = query
        .name
        .take()
        .unwrap_or_else(|| caller.idempotent_name());
    let submit = query
        .build_submit(&caller, (&session, name.clone()), arguments)
        .await?;
    let request = CommitRequest {
        session_id: session.clone(),
        submits: vec![submit],
        ..Default::default()
    };
    let response = caller.write(&session, request, jobs::commit_jobs).await?;
    Ok(accepted(JobId::new(name, response.session_id).to_string()))
}
