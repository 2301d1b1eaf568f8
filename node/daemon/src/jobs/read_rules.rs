//! Applies the read rules of variables to a job's timeline, and to a workflow's raw drafts.
//!
//! A tool can read variables that its caller can't, and any later argument, result or error of a step may be derived from
//! them. Nothing tracks that, and reads inside steps aren't recorded. So a timeline has values only for a reader who may
//! read every variable that the session has had since the job was first submitted. The same goes for the other sessions
//! that a workflow or a step has read.

use std::collections::BTreeSet;
use std::sync::Arc;

use snakepit_keys::Key;
use snakepit_machine::access::{self, Action, Actor};
use snakepit_machine::stored::JobEntryRecorded;
use snakepit_machine::{JobRow, JobRows as _, Origin, Payload, Row, RowsExt as _};
use snakepit_proto::session::{Job, JobStep};
use snakepit_storage::state_store::is_unavailable;
use snakepit_storage::{StateStore, StateView};

use super::Jobs;
use super::entry::{sources, split_state, take_entry};
use super::operations::preview;
use super::outline::last_entry_in_log;
use super::read::submit_event_at;
use super::timeline::show_result;
use crate::failure::{Failure, invalid_data};
use crate::replica::events::{event_at, find_last_event};
use crate::replica::sealing::{decrypt_bytes, step_aad};
use crate::request::RequestContext;

/// How much of the log one request may search for deleted variables, in bytes. An event counts as at least
/// `EVENT_BYTES_MIN`.
const SEARCH_BYTES_MAX: usize = 128 << 20;
const EVENT_BYTES_MIN: usize = 1 << 10;

const DENIED: &str = "its session has or had a variable that you may not read";
const UNKNOWN: &str = "the access rules of its session are too far back in the log";
const OFF_LIMITS: &str = "it has read a session that you may not use";

/// The rights that a reader of drafts needs.
const DRAFT_ACTIONS: &[Action] = &[Action::Read, Action::Watch];

/// Why values are hidden, if they are.
type Reason = Result<Option<&'static str>, Failure>;

impl Jobs {
    /// Removes the values from a job's steps, unless the caller may read all that they could be derived from.
    /// Otherwise, decrypts the results that came from other subjects.
    pub(super) async fn apply_read_rules(
        &self,
        context: &RequestContext,
        row: Arc<JobRow>,
        job: &mut Job,
    ) -> Result<(), Failure> {
        let is_encrypted = |step: &JobStep| step.result.is_empty() && step.result_bytes > 0;
        let may_read_log = context.may_read_log();
        if job.steps.is_empty() || (may_read_log && !job.steps.iter().any(is_encrypted)) {
            return Ok(());
        }
        let key = self.key_unless_erased(context, &row).await?;
        let session_id = row.session_id.clone();
        let (origin, user) = (context.origin.clone(), context.user.clone());
        let own_key = key.clone();
        let mut sessions: BTreeSet<_> =
            job.steps.iter().flat_map(|it| it.sources.clone()).collect();
        let read = self.replica.read_view(move |state, rows| {
            let mut denies = |_: &str, rules: &str| denies(&origin, &[Action::Read], rules);
            let mut entries = Vec::new();
            let mut search = || {
                entries = entries_with_sources(state, rows, &row, key.as_deref())?;
                if may_read_log {
                    return Ok(None);
                }
                sessions.extend(entries.iter().flat_map(sources));
                let is_off_limits = |id: &String| user.as_ref().is_some_and(|it| !it.may_use(id));
                if sessions.iter().any(is_off_limits) {
                    return Ok(Some(OFF_LIMITS));
                }
                sessions.extend((!row.without_session).then(|| row.session_id.clone()));
                for id in &sessions {
                    let since = (first_submit(state, &row)?, row.submitted_ms);
                    if let Some(reason) = reason_to_hide(state, rows, id, since, &mut denies)? {
                        return Ok(Some(reason));
                    }
                }
                Ok(None)
            };
            Ok((unknown_if_archived(search())?, entries))
        });
        let (reason, entries) = read.await?;
        let Some(reason) = reason else {
            // Like an erased value, one whose key is out of reach is only left out.
            for step in job.steps.iter_mut().filter(|step| is_encrypted(step)) {
                if !step.sources.is_empty() {
                    let _ = self.show_foreign_step(own_key.as_deref(), step).await;
                    continue;
                }
                let is_latest =
                    |it: &&JobEntryRecorded| [it.number, it.start].contains(&step.number);
                let mut entry = entries.iter().find(is_latest).cloned().unwrap_or_default();
                let _ = self.open_foreign_values(&session_id, &mut entry).await;
                step.result = preview(&entry.result);
            }
            return Ok(());
        };
        for step in &mut job.steps {
            step.arguments.clear();
            step.result.clear();
            step.result_bytes = 0;
            step.sources.clear();
        }
        let separator = if job.refusal.is_empty() { "" } else { "; " };
        job.refusal = format!(
            "the values of its steps, because {reason}{separator}{}",
            job.refusal
        );
        job.refusal_kind = "history".into();
        Ok(())
    }

    /// Adds the result of a stored step that other subjects' keys encrypt. `key` is that of the job's own session.
    async fn show_foreign_step(
        &self,
        key: Option<&Key>,
        step: &mut JobStep,
    ) -> Result<(), Failure> {
        let position = step.position;
        let read = self
            .replica
            .read_blocking(move |state| Ok(event_at(state, position)?));
        let event = read.await?;
        if let Payload::JobStepStored(stored) = &event.payload {
            let aad = step_aad(&event.session_id, &stored.digest);
            let bytes = decrypt_bytes(key, &aad, &stored.result)?;
            if let Some(result) = self
                .open_foreign_step(&event.session_id, &stored.name, &bytes)
                .await?
            {
                show_result(step, result);
            }
        }
        Ok(())
    }

    /// Whether the caller may see a running job's progress.
    pub(crate) async fn may_see_items(
        &self,
        context: &RequestContext,
        session_id: &str,
        name: &str,
    ) -> Result<bool, Failure> {
        let workflow = self.replica.state.rows().workflow(session_id, name)?;
        Ok(workflow.is_none() || self.may_see_drafts(context, session_id, name, 0).await?)
    }

    /// Whether the caller may see a workflow's items, which are drafts for any of its session's lists. The deletions up to
    /// the position `checked_until` were checked before.
    pub(super) async fn may_see_drafts(
        &self,
        context: &RequestContext,
        session_id: &str,
        name: &str,
        checked_until: u64,
    ) -> Result<bool, Failure> {
        if context.may_read_log() {
            return Ok(true);
        }
        let (origin, id, name) = (
            context.origin.clone(),
            session_id.to_owned(),
            name.to_owned(),
        );
        let read = self.replica.read_view(move |state, rows| {
            let mut denies = |_: &str, rules: &str| denies(&origin, DRAFT_ACTIONS, rules);
            let mut search = || {
                let Some(job) = rows.job(&id, &name)? else {
                    return Ok(Some(UNKNOWN));
                };
                // Only the latest attempt has items.
                let since = (job.submitted.max(checked_until), job.submitted_ms);
                reason_to_hide(state, rows, &id, since, &mut denies)
            };
            Ok(unknown_if_archived(search())?.is_none())
        });
        read.await
    }

    /// The names of the variables that were deleted after a position, and whose drafts the caller could not have seen.
    /// `None` if that is too far back in the log.
    pub(crate) async fn deleted_private_lists(
        &self,
        context: &RequestContext,
        session_id: &str,
        position: u64,
    ) -> Result<Option<Vec<String>>, Failure> {
        let (origin, id) = (context.origin.clone(), session_id.to_owned());
        let read = self.replica.read_view(move |state, rows| {
            let mut names = Vec::new();
            let mut collect = |name: &str, rules: &str| {
                names.extend(denies(&origin, DRAFT_ACTIONS, rules).then(|| name.to_owned()));
                false
            };
            let search = reason_in_log(state, rows, &id, (position, u64::MAX), &mut collect);
            Ok(unknown_if_archived(search)?.is_none().then_some(names))
        });
        read.await
    }
}

fn denies(origin: &Origin, actions: &[Action], rules: &str) -> bool {
    let reader = Actor {
        principal: &origin.principal.name,
        tool: &origin.tool,
    };
    (actions.iter()).any(|action| access::check(rules, "", *action, reader).is_err())
}

fn unknown_if_archived(result: Reason) -> Reason {
    match result {
        Err(Failure::Storage(error)) if is_unavailable(&error) => Ok(Some(UNKNOWN)),
        result => result,
    }
}

/// The outcomes of the operations that have read other sessions, the latest first.
fn entries_with_sources(
    state: &StateStore,
    rows: &StateView<'_>,
    job: &JobRow,
    key: Option<&Key>,
) -> Result<Vec<JobEntryRecorded>, Failure> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    let mut next = match rows.workflow_of(job)? {
        Some(workflow) => workflow.last_entry,
        None => last_entry_in_log(state, job)?.unwrap_or_default(),
    };
    while next > 0 {
        let mut entry = take_entry(&mut event_at(state, next)?, key)?;
        next = if entry.number == 1 { 0 } else { entry.previous };
        if sources(&entry).is_empty() {
            continue;
        }
        entry.state = split_state(&entry).0.to_vec();
        bytes += entry.result.len();
        if bytes > SEARCH_BYTES_MAX {
            entry.result = Vec::new();
        }
        entries.push(entry);
    }
    Ok(entries)
}

/// Checks the variables that a session has, or has had `since` a position and its time. `denies` gets the name and the
/// rules of each.
fn reason_to_hide(
    state: &StateStore,
    rows: &StateView<'_>,
    id: &str,
    since: (u64, u64),
    denies: &mut impl FnMut(&str, &str) -> bool,
) -> Reason {
    for variable in rows.find_variables(id, "*", "")? {
        let variable = variable?;
        if denies(&variable.name, &variable.access_json) {
            return Ok(Some(DENIED));
        }
    }
    reason_in_log(state, rows, id, since, denies)
}

/// The part of [`reason_to_hide`] for variables that no longer exist.
fn reason_in_log(
    state: &StateStore,
    rows: &StateView<'_>,
    id: &str,
    (start, start_ms): (u64, u64),
    denies: &mut impl FnMut(&str, &str) -> bool,
) -> Reason {
    let is_same_session = rows
        .session(id)?
        .is_some_and(|session| session.created_ms <= start_ms);
    let last_deletion = rows.last_deletion(id)?.filter(|_| is_same_session);
    if last_deletion.is_some_and(|position| position <= start) {
        return Ok(None);
    }
    let mut budget = SEARCH_BYTES_MAX;
    let mut reason = None;
    let mut session_end = None;
    find_last_event(state, id, last_deletion.unwrap_or(u64::MAX), |event| {
        budget = budget.saturating_sub(event.payload.encoded_len().max(EVENT_BYTES_MIN));
        match &event.payload {
            _ if event.position <= start => return true,
            _ if budget == 0 => reason = Some(UNKNOWN),
            Payload::VariableDeleted(variable) if denies(&variable.name, &variable.access_json) => {
                reason = Some(DENIED)
            }
            Payload::SessionDeleted(_) | Payload::SessionExpired(_) => {
                session_end = Some(event.position)
            }
            _ => {}
        }
        reason.is_some()
    })?;
    if let (None, Some(end)) = (reason, session_end) {
        let final_rows = state.session_at(id, end - 1)?.rows;
        reason = final_rows
            .iter()
            .any(|(_, row)| matches!(row, Row::Variable(it) if denies(&it.name, &it.access_json)))
            .then_some(DENIED);
    }
    Ok(reason)
}

/// The position of the submit before all retries, which keep the job's steps.
fn first_submit(state: &StateStore, job: &JobRow) -> Result<u64, Failure> {
    let mut position = job.submitted;
    while let end @ 1.. = submit_event_at(state, position)?.retried {
        let Payload::JobEnded(ended) = event_at(state, end)?.payload else {
            return Err(invalid_data(format!("event {end} ends no job")).into());
        };
        position = ended.submitted;
    }
    Ok(position)
}
