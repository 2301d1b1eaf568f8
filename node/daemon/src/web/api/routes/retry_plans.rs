//! The plan of a retry, as JSON.

use schemars::JsonSchema;
use serde::Serialize;
use snakepit_proto::session;

use super::{Problem, Result, non_default};

/// The kinds of risk in 0.8.0. A client that was generated from its OpenAPI document crashes on any other.
const SENT_KINDS: [&str; 4] = ["repeat", "parent", "child", "wait"];

#[derive(Serialize, JsonSchema)]
pub(super) struct RetryPlan {
    /// The number of the entry that `from_step` stands for.
    from_entry: Option<u32>,
    /// The steps, questions and writes that would happen again.
    repeats: Vec<RepeatedEffect>,
    /// The reasons for which the retry is refused without `force`.
    pub(super) risks: Vec<RetryRisk>,
    /// The ids of the failed children that are retried along with the job.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    children: Vec<String>,
}

/// Whether the parameters of a retry accept its risks.
pub(super) fn is_forced(force: bool, skip_risky: Option<bool>) -> Result<bool> {
    if force && skip_risky == Some(true) {
        return Err(Problem::invalid(
            "force contradicts skip_risky; hint: pass only one of them",
        ));
    }
    Ok(force || skip_risky == Some(false))
}

#[derive(Clone, Serialize, JsonSchema)]
pub(super) struct RetryRisk {
    /// An effect can repeat, a parent has moved on, a child stays open, or a wait starts again. `superseded` and `effect` are sent as `repeat`.
    #[schemars(extend("enum" = ["repeat", "parent", "child", "wait", "superseded", "effect"]))]
    kind: String,
    /// Only if `kind` stands for a newer one: `superseded` if later work may have superseded the job, `effect` if it isn't safe to repeat, or `risky_child` if it would include a child whose retry is risky, which `force` doesn't accept. Later releases may add others.
    #[serde(skip_serializing_if = "Option::is_none")]
    precise_kind: Option<String>,
    /// The id of that parent, child or later job.
    job: Option<String>,
    message: String,
}

#[derive(Serialize, JsonSchema)]
struct RepeatedEffect {
    number: u32,
    kind: String,
    name: String,
    /// Its outcome so far. After `ok`, a step gets a new idempotency key.
    outcome: Option<String>,
}

impl From<session::RetryPlan> for RetryPlan {
    fn from(plan: session::RetryPlan) -> Self {
        let repeats = plan.repeats.into_iter().map(|step| RepeatedEffect {
            number: step.number,
            kind: step.kind,
            name: step.name,
            outcome: non_default(step.outcome),
        });
        let risks = plan.risks.into_iter().map(|risk| {
            let (kind, precise_kind) = match SENT_KINDS.contains(&&*risk.kind) {
                true => (risk.kind, None),
                false => ("repeat".to_owned(), Some(risk.kind)),
            };
            RetryRisk {
                kind,
                precise_kind,
                job: non_default(risk.job),
                message: risk.message,
            }
        });
        Self {
            risks: risks.collect(),
            children: plan.children,
            from_entry: non_default(plan.from_entry),
            repeats: repeats.collect(),
        }
    }
}
