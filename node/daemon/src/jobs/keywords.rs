//! Refuses a keyword that is both an option and an argument, as in `submit("probe", timeout_s=1)` for a tool with the
//! parameter `timeout_s`.
//!
//! A client can't tell, so it sends the options that were keywords in `parameters_if_declared`. Stored jobs and
//! recorded calls may contain such a clash. They keep their meaning: the tool gets the option's value.

use std::collections::BTreeMap;

use prost_types::Any;
use snakepit_machine::JobRows as _;
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::session::Submit;

use super::Jobs;
use crate::failure::Failure;
use crate::request::RequestContext;

/// The metadata key that marks a job whose tool was unknown at its submit, so that its first attempt checks its keywords.
pub(crate) const UNCHECKED_KEY: &str = "snakepit_unchecked_keywords";
/// These identify the work, so a tool that declares one gets the option's value. `snakepit.testing` has the same list.
const SHARED_OPTIONS: [&str; 3] = ["idempotency_key", "request_id", "job_name"];

/// How the options of a submit that were keywords relate to its tool's parameters.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Keywords {
    Distinct,
    /// The tool has a parameter with the name of this option.
    Clash(String),
    /// The tool isn't known yet.
    Unchecked,
}

/// Whether a tool may also have a parameter with this option's name.
pub(crate) fn is_shared(option: &str) -> bool {
    SHARED_OPTIONS.contains(&option)
}

/// The first parameter of a tool that clashes with one of `options`.
pub(crate) fn find_clash(spec: &ToolSpec, options: &BTreeMap<String, Any>) -> Option<String> {
    let mut names = spec.parameters.iter().map(|parameter| &parameter.name);
    let clash = names.find(|name| options.contains_key(*name) && !is_shared(name));
    clash.cloned()
}

pub(crate) fn clash_message(tool: &str, name: &str) -> String {
    format!(
        "{name} is both an option and a parameter of tool {tool}, so the tool did not run; hint: pass options=CallOptions(...) or JobOptions(...); every other keyword is then an argument"
    )
}

impl Jobs {
    /// Whether a request comes from a job without safe defaults, which must be able to finish by its own rules.
    pub(crate) async fn is_from_earlier_job(
        &self,
        context: &RequestContext,
    ) -> Result<bool, Failure> {
        if context.has_earlier_defaults {
            return Ok(true);
        }
        let call_id = &context.origin.call_id;
        let job = self.replica.state.rows().job_of_call(call_id)?;
        match job {
            Some(job) => Ok(self.first_submit(&job).await?.is_none()),
            None => Ok(false),
        }
    }

    /// Fails if a submit has a clash, unless it only finds a stored job.
    pub(super) async fn check_keywords(
        &self,
        context: &RequestContext,
        session_id: &str,
        submit: &Submit,
        keywords: &mut Keywords,
    ) -> Result<(), Failure> {
        if self.is_from_earlier_job(context).await? {
            *keywords = Keywords::Distinct;
        }
        let Keywords::Clash(name) = keywords else {
            return Ok(());
        };
        match self.is_stored(context, session_id, submit).await? {
            true => Ok(()),
            false => Err(Failure::Invalid(clash_message(&submit.tool, name))),
        }
    }
}
