//! Derives the idempotency keys of child jobs from their parent's key, so that they stay the same if the parent reruns
//! after a restore. Different work must never share a key, so a job with no stable identity keeps its random one.

use std::collections::BTreeMap;

use snakepit_client::idempotency::stable_hash as hash;
use snakepit_keys::Key;
use snakepit_machine::{JobRows as _, PARENT, Replace, SubmitJob, attempt_of};

use super::Jobs;
use crate::failure::Failure;
use crate::request::RequestContext;

impl Jobs {
    /// If the request comes from a job attempt, replaces the new jobs' random keys with derived ones, and records their parent.
    pub(super) async fn derive_keys(
        &self,
        context: &RequestContext,
        session_id: &str,
        jobs: &mut [SubmitJob],
    ) -> Result<(), Failure> {
        let call_id = &context.origin.call_id;
        let Some(attempt) = attempt_of(call_id) else {
            return Ok(());
        };
        if self.replica.state.rows().attempt(attempt)?.is_none() {
            // The attempt may have just started on another node.
            self.replica.catch_up_for(context).await?;
        }
        // If the attempt is over, the state machine will fence the request.
        let Some(parent) = self.replica.state.rows().job_of_call(call_id)? else {
            return Ok(());
        };
        // An atomic tool's final commit comes from the node, not from the tool call.
        let commits_with_parent = context.call.is_none() && attempt == call_id;
        let sealing_key = self.replica.session_key(context, session_id).await?;
        let mut parent_key = parent.idempotency_key();
        // Parents that began before version 18 may have submitted with their earlier keys already.
        if let Some(first_submit) = self.first_submit(&parent).await? {
            for job in &mut *jobs {
                job.metadata.insert(PARENT.into(), first_submit.to_string());
            }
            // A name is unique only in its session. Where a job without a session is stored depends on who retries its parent.
            let target = jobs
                .iter()
                .all(|job| !job.without_session)
                .then_some(session_id);
            if target != (!parent.without_session).then_some(&*parent.session_id) {
                let target = target.unwrap_or_default();
                parent_key = hash(&[b"session", parent_key.as_bytes(), target.as_bytes()]);
            }
        }
        derive(
            &parent_key,
            commits_with_parent,
            sealing_key.as_deref(),
            jobs,
        );
        Ok(())
    }
}

/// Derives each job's key. `commits_with_parent` means that the jobs commit together with their parent's success, which
/// happens only once.
fn derive(
    parent_key: &str,
    commits_with_parent: bool,
    sealing_key: Option<&Key>,
    jobs: &mut [SubmitJob],
) {
    let mut occurrences = BTreeMap::new();
    for job in jobs {
        let (parent, tool) = (parent_key.as_bytes(), job.tool.as_bytes());
        if commits_with_parent && looks_generated(&job.name) {
            let mut fingerprint = hash(&[tool, &job.arguments]).into_bytes();
            // Idempotency keys are logged in plaintext, so use a keyed hash to prevent guessing the arguments.
            if let Some(key) = sealing_key {
                fingerprint = key.digest(&fingerprint);
            }
            let occurrence: &mut u64 = occurrences.entry(fingerprint.clone()).or_default();
            *occurrence += 1;
            job.key = hash(&[b"number", parent, &fingerprint, &occurrence.to_le_bytes()]);
        } else if commits_with_parent || job.replace == Replace::Never {
            job.key = hash(&[b"name", parent, tool, job.name.as_bytes()]);
        }
    }
}

/// Whether a name looks like one that clients generate for unnamed jobs.
pub(super) fn looks_generated(name: &str) -> bool {
    name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Derives the keys for `(name, arguments)` pairs. An empty name is replaced with a random one.
    fn keys(
        parent: &str,
        commits_with_parent: bool,
        replace: Replace,
        jobs: &[(&str, &str)],
    ) -> Vec<String> {
        let random = || uuid::Uuid::new_v4().simple().to_string();
        let mut jobs = Vec::from_iter(jobs.iter().map(|(name, arguments)| SubmitJob {
            name: if name.is_empty() {
                random()
            } else {
                (*name).to_owned()
            },
            tool: "t".into(),
            key: random(),
            arguments: arguments.as_bytes().to_vec(),
            replace,
            ..SubmitJob::default()
        }));
        derive(parent, commits_with_parent, None, &mut jobs);
        jobs.into_iter().map(|job| job.key).collect()
    }

    #[test]
    fn the_same_work_gets_the_same_idempotency_key() {
        let jobs = [("charge", "1"), ("", "1"), ("", "1"), ("", "2")];
        let first = keys("p", true, Replace::Never, &jobs);
        assert_eq!(first[0], hash(&[b"name", b"p", b"t", b"charge"]));
        let again = keys(
            "p",
            true,
            Replace::Always,
            &[("", "2"), ("charge", "other")],
        );
        assert_eq!(again, [&*first[3], &*first[0]]);
        assert_eq!(keys("p", false, Replace::Never, &jobs)[0], first[0]);

        let mut all = first;
        all.extend(keys("q", true, Replace::Never, &jobs));
        // A plain tool can submit these repeatedly, so each submit needs its own key.
        for _ in 0..2 {
            all.extend(keys("p", false, Replace::Never, &jobs[1..]));
            all.extend(keys("p", false, Replace::Always, &jobs));
        }
        assert_eq!(BTreeSet::from_iter(&all).len(), all.len());
    }
}
