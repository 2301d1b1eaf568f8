//! The plan of a retry, as JSON.

use schemars::JsonSchema;
use serde::Serialize;
use snakepit_proto::session;

use super::non_default;

#[derive(Serialize, JsonSchema)]
pub(super) struct RetryPlan {
    /// The number of the entry that `from_step` stands for.
    from_entry: Option<u32>,
    /// The steps, questions and writes that would happen again.
    repeats: Vec<RepeatedEffect>,
    /// The reasons for which `skip_risky` would skip the job.
    pub(super) risks: Vec<RetryRisk>,
}

#[derive(Clone, Serialize, JsonSchema)]
pub(super) struct RetryRisk {
    /// A success can repeat, a parent has moved on, a child stays open, a wait starts again, later work may have superseded the job, or it isn't safe to repeat.
    #[schemars(extend("enum" = ["repeat", "parent", "child", "wait", "superseded", "effect"]))]
    kind: String,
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
        let risks = plan.risks.into_iter().map(|risk| RetryRisk {
            kind: risk.kind,
            job: non_default(risk.job),
            message: risk.message,
        });
        Self {
            risks: risks.collect(),
            from_entry: non_default(plan.from_entry),
            repeats: repeats.collect(),
        }
    }
}
