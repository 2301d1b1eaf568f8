//! The drafts of a watch: what the steps of running workflows have emitted, but not yet saved.
//!
//! This file reads the attempts' items from their nodes and applies the access rules. [`merge`] decides what to show.

mod merge;
mod start;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::stream::{BoxStream, StreamExt as _};
use serde::Deserialize;
use serde_json::value::RawValue;
use snakepit_machine::access::{self, Action, Actor};
use snakepit_machine::{JobRow, JobRows as _, ListItems, RowsExt as _, attempt_node, attempt_of};
use snakepit_proto::bridge::{Draft, VariableUpdate};
use snakepit_proto::peer::{ReadItemsRequest, ReadItemsResponse};
use tokio_stream::StreamMap;

use self::merge::{Discard, Merge, Piece};
pub(super) use self::start::Start;
use crate::failure::Failure;
use crate::messages::convert::ViewContext;
use crate::runner::is_workflow;
use crate::services::Scope;

/// How many batches of items are merged into one round of updates, if they have already arrived.
const BATCHES_MAX: usize = 64;

pub(super) struct DraftWatch {
    scope: Arc<Scope>,
    view: ViewContext,
    session_id: String,
    /// The ids and names from the request. If empty, the whole session is watched.
    filter: BTreeSet<String>,
    merge: Merge,
    /// The items of each attempt, by call id.
    items: StreamMap<String, BoxStream<'static, ReadItemsResponse>>,
    /// The lists that were deleted while an attempt ran, and whose rules hid them. `None` stands for all lists.
    private_lists: Option<BTreeSet<String>>,
    /// The deletions after this position are not in `private_lists` yet.
    checked_until: u64,
}

impl DraftWatch {
    pub(super) fn new(scope: Arc<Scope>, session_id: String, filter: BTreeSet<String>) -> Self {
        Self {
            view: scope.context.view(0),
            scope,
            session_id,
            filter,
            merge: Merge::default(),
            items: StreamMap::new(),
            private_lists: Some(BTreeSet::new()),
            checked_until: u64::MAX,
        }
    }

    /// Follows an attempt that the log has started, unless it has ended since.
    pub(super) fn begin(&mut self, call_id: &str) -> Result<(), Failure> {
        let job = self.scope.node.replica.state.rows().job_of_call(call_id)?;
        job.map_or(Ok(()), |job| self.follow(&job))
    }

    /// Reads the items of a running job, if it may be a workflow and the caller may see its values.
    pub(super) fn follow(&mut self, job: &JobRow) -> Result<(), Failure> {
        let Scope { node, context } = &*self.scope;
        let call_id = job.attempt_id().unwrap_or_default();
        let versions = node
            .catalog
            .read_providers(&job.tool, &job.pool, is_workflow);
        if !versions.reduce(|one, other| one || other).unwrap_or(true) {
            return Ok(());
        }
        match node.jobs.check_may_read_values(context, job) {
            Err(Failure::Rejected(_)) => return Ok(()),
            result => result?,
        }
        if let Some(source) = attempt_node(call_id)
            && self.merge.begin(call_id)
        {
            let request = ReadItemsRequest {
                call_id: call_id.to_owned(),
                ..ReadItemsRequest::default()
            };
            let batches = node.router.read_items(source, request);
            self.items.insert(call_id.to_owned(), batches);
            self.checked_until = self.checked_until.min(job.position);
        }
        Ok(())
    }

    /// Returns the discards for an attempt that the log has ended.
    pub(super) fn end(&mut self, call_id: &str) -> Vec<VariableUpdate> {
        self.items.remove(call_id);
        discards(self.merge.end(call_id))
    }

    /// Ends the drafts whose parts the reader gets with this update.
    pub(super) fn note_saved(&mut self, update: &VariableUpdate) {
        #[derive(Deserialize)]
        struct Part {
            id: String,
        }

        let value = update.variable.as_ref().and_then(|it| it.value.as_ref());
        let Some(value) = value.filter(|_| self.merge.has_attempts()) else {
            return;
        };
        let writer = update.cause.as_ref().and_then(|it| attempt_of(&it.call_id));
        let items: Vec<&RawValue> = serde_json::from_slice(&value.value).unwrap_or_default();
        for item in items {
            if let Ok(Part { id }) = serde_json::from_str(item.get()) {
                self.merge.save(writer.unwrap_or_default(), &id);
            }
        }
    }

    /// Reads items until there is something to [flush](Self::flush). Safe to cancel.
    pub(super) async fn until_due(&mut self) {
        while !self.merge.is_due() {
            match self.items.next().await {
                Some((call_id, batch)) => self.merge.read(&call_id, &batch),
                None => std::future::pending().await,
            }
        }
        for _ in 1..BATCHES_MAX {
            let Some(Some((call_id, batch))) = self.items.next().now_or_never() else {
                break;
            };
            self.merge.read(&call_id, &batch);
        }
    }

    /// Deleting a list removes its rules, but must not reveal what was emitted under them.
    async fn note_deletions(&mut self) -> Result<(), Failure> {
        let (Scope { node, context }, id) = (&*self.scope, &self.session_id);
        let last_deletion = node.replica.state.rows().last_deletion(id)?;
        let Some(position) = last_deletion.filter(|it| *it > self.checked_until) else {
            return Ok(());
        };
        let search = (node.jobs).deleted_private_lists(context, id, self.checked_until);
        match (search.await?, &mut self.private_lists) {
            (Some(deleted), Some(lists)) => lists.extend(deleted),
            _ => self.private_lists = None,
        }
        self.checked_until = position;
        Ok(())
    }

    /// Discards the drafts that the caller doesn't watch or may no longer see, and those that their job may not save.
    pub(super) async fn hide(&mut self) -> Result<Vec<VariableUpdate>, Failure> {
        if !self.merge.has_drafts() {
            return Ok(Vec::new());
        }
        self.note_deletions().await?;
        let Scope { node, context } = &*self.scope;
        let is_erased = match node.replica.session_key(context, &self.session_id).await {
            Err(Failure::Rejected(_)) => true,
            key => key.map(|_| false)?,
        };
        let (rows, session_id, filter) =
            (node.replica.state.rows(), &self.session_id, &self.filter);
        let is_visible = |attempt: &str, name: &str| {
            let Ok(row) = rows.variable(session_id, name) else {
                return false;
            };
            // A list that doesn't exist yet has neither an id nor rules.
            let (id, rules) = row
                .as_ref()
                .map_or((name, ""), |row| (&row.id, &row.access_json));
            let may_save = |job: Arc<JobRow>| {
                let writer = Actor {
                    principal: &job.principal.name,
                    tool: &job.tool,
                };
                access::check(rules, name, Action::Write, writer).is_ok()
            };
            // If the attempt has just ended, the log decides.
            let is_allowed = rules.is_empty()
                || (rows.job_of_call(attempt)).is_ok_and(|job| job.is_none_or(may_save));
            (filter.is_empty() || filter.contains(name) || filter.contains(id))
                && is_allowed
                && (self.private_lists.as_ref()).is_some_and(|lists| !lists.contains(name))
                && self
                    .view
                    .watchable_under(session_id, name, &[rules])
                    .is_ok()
        };
        let hidden = self
            .merge
            .hide(|attempt, name| is_erased || !is_visible(attempt, name));
        Ok(discards(hidden))
    }

    /// Returns the updates for the items that were read. See [`Merge::flush`] for when to call it.
    pub(super) async fn flush(&mut self) -> Result<Vec<VariableUpdate>, Failure> {
        let mut updates = self.hide().await?;
        let (ended, pieces) = self.merge.flush();
        updates.extend(discards(ended));
        for piece in pieces {
            self.add_updates(piece, &mut updates)?;
        }
        Ok(updates)
    }

    /// Splits a piece into updates that fit into a message.
    fn add_updates(&self, piece: Piece, updates: &mut Vec<VariableUpdate>) -> Result<(), Failure> {
        // The rules are those that `hide` has just checked.
        let readable = self
            .view
            .watchable_under(&self.session_id, &piece.name, &[])?;
        let (json, sealed) = (Vec::from_iter(piece.data), Vec::new());
        let mut data = readable.items(ListItems { json, sealed })?.pop();
        let mut rest = piece.text.as_str();
        loop {
            let text;
            (text, rest) = rest.split_at(rest.floor_char_boundary(self.view.message_bytes_max / 4));
            let draft = Draft {
                name: piece.name.clone(),
                id: piece.id.clone(),
                step: piece.step.clone(),
                text: text.to_owned(),
                data: data.take(),
            };
            updates.push(update("draft", draft));
            if rest.is_empty() {
                return Ok(());
            }
        }
    }
}

fn discards(discards: Vec<Discard>) -> Vec<VariableUpdate> {
    let draft = |Discard { name, id }| Draft {
        name,
        id,
        ..Draft::default()
    };
    discards
        .into_iter()
        .map(|it| update("discard", draft(it)))
        .collect()
}

fn update(kind: &str, draft: Draft) -> VariableUpdate {
    VariableUpdate {
        update_type: kind.to_owned(),
        draft: Some(Box::new(draft)),
        ..VariableUpdate::default()
    }
}
