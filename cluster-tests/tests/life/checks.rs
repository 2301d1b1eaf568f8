//! Compares running nodes with a model.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use snakepit_client::{Job, JobQuery, NewSession};
use snakepit_cluster_tests::users::with_token;
use snakepit_machine::JOB_LOSSES_MAX;
use snakepit_proto::bridge::PingRequest;
use tonic::Code;

use super::machines::{Machine, Machines};
use super::model::{Key, Model, Record, Shared, sealed};
use super::{Life, wait_until};

/// Number of tokens that are tried, the newest ones.
const TOKENS: usize = 10;
/// Number of erased subjects that are read, besides the list of subjects.
const ERASED: usize = 5;

/// A comparison of one node with a model.
pub struct Check<'a> {
    pub machines: &'a Machines,
    pub machine: Machine,
    pub model: &'a Shared,
    pub record: &'a Record,
    /// What is checked, for messages.
    pub what: &'a str,
}

impl Check<'_> {
    pub async fn everything(&self) {
        let sessions = self.model.lock().usable_sessions();
        self.users().await;
        self.tokens().await;
        for session in sessions {
            self.session(&session).await;
        }
        self.subjects().await;
        self.erased_values().await;
    }

    /// A source can know of erasures in histories that it has left. A restore may repeat them too.
    pub async fn accept_other_erasures(&self) {
        let subjects = self.machines.client(self.machine).list_subjects().await;
        let subjects = subjects.unwrap_or_else(|error| panic!("{}: {error}", self.what));
        for found in subjects {
            let is_repeated = found.erased_ms != 0 && self.record.erased.contains(&found.name);
            if is_repeated && let Some(subject) = self.model.lock().subjects.get_mut(&found.name) {
                subject.key = Key::Erased;
            }
        }
    }

    async fn session(&self, session: &str) {
        let what = format!("{}: session {session}", self.what);
        let expected = self.model.items(session, |items| items.clone());
        let (acknowledged, jobs_before) = (expected.acknowledged, self.jobs(session).await);
        let client = self.machines.client(self.machine);
        let read = client.get_variables(session, &["items", "count"]).await;
        let read = read.unwrap_or_else(|error| panic!("{what} cannot be read: {error}"));
        let value = |name| read.get(name).map(|variable| variable.value.clone());
        let list = value("items").map(|list| serde_json::from_value(list).unwrap());
        let list: Vec<u64> = list.unwrap_or_default();
        let found = BTreeSet::from_iter(list.iter().copied());
        let lost: Vec<_> = acknowledged.difference(&found).collect();
        assert!(
            lost.is_empty(),
            "{what} lacks the acknowledged writes {lost:?}"
        );
        assert_eq!(list.len(), found.len(), "{what} has a write twice");
        let count = value("count").and_then(|count| count.as_u64());
        assert_eq!(
            count,
            Some(list.len() as u64),
            "{what} has half a transaction"
        );
        for item in expected.submitted {
            let exists = jobs_before.contains_key(&item);
            assert!(exists, "{what} lacks the acknowledged job {item}");
        }
        for (item, job) in jobs_before {
            assert!(
                job.state != "succeeded" || found.contains(&item),
                "{what} lacks the write of {job:?}"
            );
        }
        let jobs = self.jobs(session).await;
        for (item, job) in &jobs {
            assert!(
                job.state == "succeeded" || !found.contains(item),
                "{what} has the write of {job:?}"
            );
            let has_reason = match job.state.as_str() {
                "failed" => is_lost_too_often(job),
                // Only the users of these jobs are ever removed.
                "cancelled" => ["ann", "bob"].contains(&job.principal.as_str()),
                _ => true,
            };
            assert!(has_reason, "{what} has given up {job:?}");
        }
        self.model.items(session, |items| {
            let undone = Vec::from_iter(jobs.keys().filter(|item| !items.sent.contains(item)));
            assert!(undone.is_empty(), "{what} has the undone jobs {undone:?}");
            let foreign: Vec<_> = found.difference(&items.sent).collect();
            assert!(
                foreign.is_empty(),
                "{what} has the undone writes {foreign:?}"
            );
            // What was read must stay, even if its writer got no answer.
            items.acknowledged.extend(&found);
        });
    }

    /// The jobs of a session, by their items. If a job ends while it is listed, its later state counts.
    async fn jobs(&self, session: &str) -> BTreeMap<u64, Job> {
        let query = JobQuery {
            session: session.into(),
            ..JobQuery::default()
        };
        let client = self.machines.client(self.machine);
        let jobs = client.list_jobs(&query, usize::MAX).await;
        let jobs = jobs.unwrap_or_else(|error| panic!("{}: jobs of {session}: {error}", self.what));
        let with_item = |job: Job| Some((job.name.parse().ok()?, job));
        jobs.into_iter().filter_map(with_item).collect()
    }

    async fn subjects(&self) {
        let (what, client) = (self.what, self.machines.client(self.machine));
        let listed = client.list_subjects().await.unwrap().into_iter();
        let listed = listed.map(|subject| (subject.name, subject.erased_ms != 0));
        let mut listed: BTreeMap<_, _> = listed.collect();
        for (name, subject) in self.model.copy().subjects {
            match (listed.remove(&name), subject.key == Key::Erased) {
                (Some(true), true) | (Some(false), false) => {}
                (Some(false), true) => panic!("{what}: the erased subject {name} is back"),
                (_, false) => panic!("{what}: subject {name} is gone, but nobody has erased it"),
                (None, true) => {
                    let session = NewSession {
                        subject: name.clone(),
                        ..NewSession::default()
                    };
                    let opened = client.open_session(&sealed(&name), session).await;
                    assert!(
                        opened.is_err(),
                        "{what}: the erasure of subject {name} is forgotten"
                    );
                }
            }
        }
        listed.retain(|name, is_erased| !(*is_erased && self.record.erased.contains(name)));
        assert!(
            listed.is_empty(),
            "{what} has the undone subjects {listed:?}"
        );
    }

    async fn erased_values(&self) {
        let erased = self.model.lock().subjects_with(Key::Erased);
        for name in erased.iter().rev().take(ERASED) {
            let client = self.machines.client(self.machine);
            let read = client.get_variable(&sealed(name), "items").await;
            let what = self.what;
            assert!(
                read.is_err(),
                "{what}: the erased subject {name} can be read"
            );
        }
    }

    async fn users(&self) {
        let listed = self.machines.client(self.machine).list_users().await;
        let listed = listed.unwrap().users.into_iter();
        let listed = listed.map(|user| (user.name, user.roles.join(",")));
        let users = self.model.lock().users.clone().into_iter();
        let expected = users.map(|(name, user)| (name, user.role.to_owned()));
        let (listed, expected) = (Vec::from_iter(listed), Vec::from_iter(expected));
        let what = self.what;
        assert!(
            listed == expected,
            "{what} has the users {listed:?} instead of {expected:?}"
        );
    }

    pub async fn tokens(&self) {
        let users = self.model.lock().users.clone();
        let node = self.machines.cluster.bridge(self.machine).await;
        for (name, string) in self.record.strings.iter().rev().take(TOKENS) {
            let strings = users.get(name).map_or(&[][..], |user| &user.strings);
            let must_work = strings.iter().rev().take(2).any(|valid| valid == string);
            let token = string.trim_start_matches("snakepit://").split('@').next();
            let condition = match must_work {
                true => format!("{}: a valid token of {name} works", self.what),
                false => format!("{}: an ended token of {name} is refused", self.what),
            };
            wait_until(&condition, || async {
                let ping = with_token(PingRequest::default(), token.unwrap());
                match node
                    .clone()
                    .ping(ping)
                    .await
                    .map_err(|status| status.code())
                {
                    Ok(_) if must_work => Ok(()),
                    Err(Code::Unauthenticated) if !must_work => Ok(()),
                    other => Err(other.map(drop)),
                }
            })
            .await;
        }
    }
}

/// Whether a job has failed because so many of its nodes have failed, or were too busy to be heard.
pub fn is_lost_too_often(job: &Job) -> bool {
    job.state == "failed" && job.outcome == "lost" && job.attempt >= JOB_LOSSES_MAX
}

/// Whether a folder has the key with this id.
pub fn has_key(folder: &Path, id: &str) -> bool {
    folder.join(format!("{id}.key")).exists()
}

impl Life {
    pub fn check<'a>(&'a self, machine: Machine, what: &'a str) -> Check<'a> {
        Check {
            machines: &self.machines,
            machine,
            model: &self.model,
            record: &self.record,
            what,
        }
    }

    /// The short check after each step.
    pub async fn check_cluster(&mut self) {
        self.check_members().await;
        self.clients.progress().await;
        let machine = self.pick(&self.healthy());
        let sessions = self.model.lock().usable_sessions();
        let session = self.pick(&sessions);
        let check = self.check(machine, "the cluster");
        check.session("plain").await;
        check.session(&session).await;
        check.subjects().await;
        check.users().await;
    }

    /// All members must run, vote, and be known at their addresses.
    pub async fn check_members(&mut self) {
        let members = self.members.iter();
        let expected = members.map(|(machine, id)| (*id, self.machines.address(*machine), true));
        let expected = BTreeSet::from_iter(expected);
        for machine in self.healthy() {
            let runs = self.machines.cluster.node(machine).is_running();
            assert!(runs, "the member on machine {machine} has stopped");
        }
        let machine = self.healthy()[0];
        let condition = format!("the members are {expected:?}");
        wait_until(&condition, || async {
            let members = self.machines.status(machine).await.members.into_iter();
            let found = members.map(|member| (member.node_id, member.client_address, member.voter));
            let found = BTreeSet::from_iter(found);
            (found == expected).then_some(()).ok_or(found)
        })
        .await;
    }

    /// Whether a node has all keys and segments. The error names what it lacks.
    pub async fn is_complete(&self, machine: Machine, model: &Model) -> Result<(), String> {
        let keys = self.machines.data(machine).join("keys");
        let ids = model.key_ids();
        let missing = ids.iter().filter(|id| !has_key(&keys, id)).count();
        if missing > 0 {
            return Err(format!(
                "machine {machine} lacks {missing} of {} keys",
                ids.len()
            ));
        }
        let (_, segments) = self.machines.client(machine).segments().await.unwrap();
        match segments
            .iter()
            .find(|segment| segment.standing == "missing")
        {
            Some(segment) => Err(format!(
                "machine {machine} lacks the archived events from {}",
                segment.first
            )),
            None => Ok(()),
        }
    }

    /// Wait until the directory of a node has everything. Returns what it has.
    pub async fn complete_moment_of(&self, machine: Machine) -> Model {
        let moment = self.moment_of(machine).await;
        let condition = "a member copies all keys and segments";
        wait_until(condition, || self.is_complete(machine, &moment)).await;
        moment
    }
}
