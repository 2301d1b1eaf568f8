//! Changes the members until they match the nodes that the cluster shall have. These nodes are replicated, so a new leader
//! continues where the last one stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use snakepit_machine::{
    Body, ChangeNodes, Command, LogPoint, MemoryRows, NodeRow, Origin, Rejection, Row, RowKey,
    RowsExt as _, RowsMut as _, Stamp, VERSIONS, step,
};
use snakepit_storage::{MembershipRecord, StateStorage as _};

use crate::group::Group;
use crate::members::membership::MembershipError;
use crate::members::next_step::{Step, View, is_majority, next_step, voters};
use crate::peers::reports::is_complete;
use crate::runtime::{self, Instant, planted};
use crate::status::{GroupStatus, Role, hears_from};

/// Time between two steps. A new node may vote once it has all entries that the leader had at the previous step.
const STEP_INTERVAL: Duration = Duration::from_millis(200);
/// Time without a response after which a removed node has stopped. It is longer than a restart of the node.
const SILENCE: Duration = Duration::from_secs(5);
/// A new leader does not know immediately which nodes respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that lacks at most this many entries does not wait for the log.
const LAG_MAX: u64 = 1_000;
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// What a leader remembers between two steps.
#[derive(Debug)]
struct Term {
    began: Instant,
    /// The last log entry at the previous step.
    last_log: u64,
    /// The nodes that the cluster shall have, and the applied index when this leader first saw them. Nodes must be
    /// complete up to there.
    goal: Option<(BTreeMap<u64, NodeRow>, u64)>,
}

impl Group {
    /// While this node is the leader, change the members step by step.
    pub(crate) async fn follow_goal(self) {
        let mut term: Option<Term> = None;
        while runtime::next_interval(STEP_INTERVAL, &self.inner.stop).await {
            let Ok(current) = self.current_members() else {
                term = None;
                continue;
            };
            // Older rows than the members could undo a change.
            if self.applied_index().get() < current.index {
                continue;
            }
            let term = term.get_or_insert_with(|| Term {
                began: Instant::now(),
                last_log: u64::MAX,
                goal: None,
            });
            let goal = self.goal();
            if term.goal.as_ref().is_none_or(|(known, _)| *known != goal) {
                term.goal = Some((goal.clone(), self.applied_index().get()));
            }
            let next = next_step(&self.view(&goal, &current.members, term));
            term.last_log = self.status().last_log.unwrap_or(0);
            let result = match next {
                Step::Wait | Step::Done => Ok(()),
                Step::Write(next) => {
                    tracing::info!(voters = ?next.configs, nodes = ?next.nodes.keys(), "changing the cluster membership");
                    self.write_members(current, next).await
                }
                Step::Transfer(node) => {
                    let result = self.transfer_leader(Some(node)).await;
                    result.map(drop).map_err(|error| error.to_string())
                }
            };
            if let Err(error) = result {
                tracing::warn!(error, "resuming an unfinished membership change");
            }
        }
    }

    /// The nodes that the cluster shall have: those in the log, or the present members.
    pub(super) fn goal(&self) -> BTreeMap<u64, NodeRow> {
        if let Some(row) = self.inner.store.nodes() {
            return row.nodes.clone();
        }
        self.inner.leadership.nodes()
    }

    fn view<'a>(
        &self,
        goal: &'a BTreeMap<u64, NodeRow>,
        members: &'a MembershipRecord,
        term: &Term,
    ) -> View<'a> {
        let is_silent =
            |node: &u64| term.began.elapsed() > SILENCE && !self.responds(*node, SILENCE);
        let responds = self.responding(members.nodes.keys().copied());
        let status = self.status();
        let has_caught_up = |node: &u64| {
            let member = status.members.iter().find(|member| member.id == *node);
            member.and_then(|member| member.matched) >= Some(term.last_log)
        };
        let index = term.goal.as_ref().map_or(u64::MAX, |(_, index)| *index);
        let is_complete = |node: &u64| {
            let report = self.inner.channels.reports.of(*node, self.local().id());
            // Nobody can wait for what only a lost node has.
            let is_excused = |other: u64| is_silent(&other) || !members.nodes.contains_key(&other);
            report.is_some_and(|report| is_complete(&report, index, is_excused))
        };
        View {
            complete: responds.iter().copied().filter(is_complete).collect(),
            goal,
            members,
            leader: self.local().id(),
            caught_up: responds.iter().copied().filter(has_caught_up).collect(),
            responds,
            silent: members.nodes.keys().copied().filter(is_silent).collect(),
        }
    }

    /// Whether a node has responded to this leader recently.
    pub(crate) fn responds(&self, node: u64, within: Duration) -> bool {
        let metrics = self.inner.raft.metrics();
        node == self.local().id() || hears_from(&metrics.borrow_watched(), node, within)
    }

    fn responding(&self, nodes: impl Iterator<Item = u64>) -> BTreeSet<u64> {
        nodes.filter(|node| self.is_healthy(*node)).collect()
    }

    /// Add to each member what is about to change. Only the leader knows for what a new voter waits.
    pub(crate) fn add_changes(&self, status: &mut GroupStatus) {
        let Some(row) = self.inner.store.nodes() else {
            return;
        };
        let responds = self.responding(status.members.iter().map(|member| member.id));
        name_changes(status, &row.nodes, &responds);
    }

    /// Change which nodes the cluster shall have. Only the leader can do this. The members then change in the background.
    ///
    /// # Errors
    ///
    /// Nothing changes if too few of the future voters respond, because the cluster could not finish the change.
    pub async fn change_nodes(
        &self,
        origin: Origin,
        change: ChangeNodes,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        if let Some(id) = change.put.keys().find(|id| change.remove.contains(id)) {
            let reason = format!("node {id} cannot both stay and leave; hint: name each node once");
            return Err(Rejection::invalid(reason).into());
        }
        let goal = self.preview(&change)?;
        let present = self.goal();
        if goal.keys().any(|node| !present.contains_key(node)) {
            // This only saves time, so it must leave enough for the change itself.
            let timeout = (deadline - Instant::now()) / 2;
            let _ = runtime::timeout(timeout, self.prepare_snapshot()).await;
        }
        // A repeated request must not be refused after its first attempt was accepted.
        if goal != self.goal() {
            self.check_majority(&voters(&goal)).await?;
        }
        let command = Command {
            origin,
            body: Body::ChangeNodes(change),
        };
        match self.propose(command, deadline).await {
            Ok(proposed) => Ok(proposed.outcome.map(drop)?),
            Err(error) => Err(MembershipError::Interrupted(error.to_string())),
        }
    }

    /// Make sure that a new node gets a recent snapshot. Copying files is much faster than applying the entries behind them.
    async fn prepare_snapshot(&self) {
        let behind = self
            .applied_index()
            .get()
            .saturating_sub(self.status().snapshot.unwrap_or(0));
        if behind > LAG_MAX && self.take_snapshot().await.is_err() {
            return;
        }
        // Raft sends a snapshot only if the log lacks an entry that the node needs.
        if self.status().snapshot > Some(LAG_MAX) {
            let _ = self.inner.raft.trigger().purge_log(1).await;
        }
    }

    /// The nodes that the cluster would have after a change, by the rules of the state machine.
    pub(super) fn preview(
        &self,
        change: &ChangeNodes,
    ) -> Result<BTreeMap<u64, NodeRow>, MembershipError> {
        self.current_members()?;
        let mut rows = MemoryRows::default();
        if let Some(row) = self.inner.store.nodes() {
            rows.put(RowKey::Nodes, Row::Nodes(row));
        }
        let change = ChangeNodes {
            members: self.inner.leadership.nodes(),
            ..change.clone()
        };
        let command = Command {
            origin: Origin::default(),
            body: Body::ChangeNodes(change),
        };
        let stamp = Stamp {
            time_ms: 0,
            version: *VERSIONS.end(),
            limits: &self.inner.options.limits,
        };
        let unreadable =
            |error: snakepit_machine::RowsError| MembershipError::Interrupted(error.to_string());
        let result = step(&mut rows, LogPoint { index: 0, term: 0 }, stamp, &command);
        result.map_err(unreadable)?.outcome?;
        let row = rows.nodes().map_err(unreadable)?.unwrap_or_default();
        Ok(row.nodes.clone())
    }

    /// Check that a majority of these voters responds. New nodes count, because they get their votes only when they have
    /// copied all data. For the same reason, members that never had a vote do not count against it.
    async fn check_majority(&self, voters: &BTreeSet<u64>) -> Result<(), MembershipError> {
        planted!(IgnoreMajority => return Ok(()));
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            let members = self.current_members()?.members;
            let mut responds = self.responding(members.nodes.keys().copied());
            responds.extend(
                voters
                    .iter()
                    .filter(|node| !members.nodes.contains_key(node)),
            );
            let present: BTreeSet<u64> = members.configs.into_iter().flatten().collect();
            let counted = voters & &(&present | &responds);
            if is_majority(&counted, &responds) || counted == present {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let missing = voters.difference(&responds).copied().collect();
                return Err(MembershipError::NoMajority(missing));
            }
            runtime::sleep(RETRY_AFTER).await;
        }
    }

    /// Whether a node is lost. A node that has just stopped counts as up until its lease time is over, so wait for that.
    pub(super) async fn is_lost(&self, node: u64) -> bool {
        self.waits_for_response(node, false).await
    }

    /// Whether a node responds, also if it was only just added.
    pub(super) async fn responds_soon(&self, node: u64) -> bool {
        self.waits_for_response(node, true).await
    }

    /// Wait a while until a node responds, or no longer does. Returns whether this has happened.
    async fn waits_for_response(&self, node: u64, responds: bool) -> bool {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        while self.responds(node, self.inner.options.lease()) != responds {
            if Instant::now() >= deadline {
                return false;
            }
            runtime::sleep(RETRY_AFTER).await;
        }
        true
    }

    /// Wait until this node was removed from the cluster and has no vote any more. It must not stop earlier, because its
    /// vote may still be needed.
    pub async fn removed(&self) {
        while !self.is_removed() {
            runtime::sleep(STEP_INTERVAL).await;
        }
    }

    fn is_removed(&self) -> bool {
        let id = self.local().id();
        let Some(row) = self.inner.store.nodes() else {
            return false;
        };
        // A higher id belongs to a new node that has not joined yet.
        if row.nodes.contains_key(&id) || id > row.highest {
            return false;
        }
        planted!(StopEarly => return true);
        let applied = self.inner.store.applied();
        applied.is_ok_and(|state| !state.membership.configs.iter().any(|set| set.contains(&id)))
    }
}

fn name_changes(status: &mut GroupStatus, goal: &BTreeMap<u64, NodeRow>, responds: &BTreeSet<u64>) {
    let is_leader = status.role == Role::Leader;
    let last_log = status.last_log.unwrap_or(0);
    let present = status.members.iter().filter(|member| member.voter);
    let counted = &voters(goal) & &(&present.map(|member| member.id).collect() | responds);
    let has_vote = |id: &u64| status.voter_sets.iter().any(|set| set.contains(id));
    let has_joiners = !voters(goal).iter().all(has_vote);
    for member in &mut status.members {
        let has_log = member
            .matched
            .is_some_and(|index| index + LAG_MAX >= last_log);
        member.change = match goal.get(&member.id) {
            None if is_leader && member.voter && has_joiners => "leaves: it waits for a new node",
            None if is_leader && member.voter && status.voter_sets.len() == 1 => {
                "leaves: it waits until most other voters respond, and have all keys and archived events"
            }
            None => "leaves",
            // Until the second step, the cluster still needs a majority of the old voters.
            Some(node)
                if node.voter
                    && member.voter
                    && !status.voter_sets.iter().all(|set| set.contains(&member.id)) =>
            {
                "joins"
            }
            Some(node) if node.voter == member.voter => "",
            Some(node) if !node.voter => "loses its vote",
            Some(_) if !is_leader => "joins",
            Some(_) if !responds.contains(&member.id) => "joins: it does not respond",
            Some(_) if !is_majority(&counted, responds) => "joins: too few of the voters respond",
            Some(_) if has_log => "joins: it still copies keys and archived events",
            Some(_) => "joins: it still copies data",
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::MemberStatus;

    #[test]
    fn a_new_voter_joins_until_the_second_step() {
        let member = |id| MemberStatus {
            id,
            address: Default::default(),
            voter: true,
            matched: None,
            silence: None,
            change: "",
        };
        let goal = [1, 2]
            .map(|id| {
                (
                    id,
                    NodeRow {
                        voter: true,
                        ..NodeRow::default()
                    },
                )
            })
            .into();
        let changes = |voter_sets| {
            let mut status = GroupStatus {
                node_id: 1,
                role: Role::Leader,
                term: 1,
                leader: Some(1),
                last_log: None,
                committed: None,
                applied: None,
                snapshot: None,
                purged: None,
                members: vec![member(1), member(2)],
                voter_sets,
                clock_offset_ms: 0,
            };
            name_changes(&mut status, &goal, &[1, 2].into());
            Vec::from_iter(status.members.iter().map(|member| member.change))
        };
        assert_eq!(changes(vec![[1].into(), [1, 2].into()]), ["", "joins"]);
        assert_eq!(changes(vec![[1, 2].into()]), ["", ""]);
    }
}
