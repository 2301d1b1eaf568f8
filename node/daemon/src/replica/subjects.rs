//! Creates, distributes and erases the keys of subjects. A key is on a quorum's disks before anything is encrypted with
//! it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures_util::future::join_all;
use snakepit_keys::{Key, KeyId, KeyStore};
use snakepit_machine::{Body, Context, EraseSubject, PutSubject, Rejection, RowsExt as _, Version};
use snakepit_proto::session::EraseSubjectResponse;
use snakepit_storage::StateStore;

use super::key_ledger::KeyLedger;
use super::sealing::is_sealed;
use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::peers::KEYS_PER_REQUEST_MAX;
use crate::replica::Replica;
use crate::request::RequestContext;
use crate::tasks;

/// Manages the lifecycle of subject keys.
#[derive(Debug)]
pub(crate) struct Subjects {
    pub(super) replica: Arc<Replica>,
    /// Keys that belong to no subject, and when each was first seen unused.
    pub(super) unused_keys: Mutex<BTreeMap<KeyId, Instant>>,
    ledger: Arc<Mutex<KeyLedger>>,
}

impl Subjects {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self {
            replica,
            unused_keys: Mutex::default(),
            ledger: Arc::default(),
        }
    }

    /// Returns a subject's key, creating the subject and its key if they are new. A quorum has the key on disk before
    /// this returns.
    pub(crate) async fn subject_key(
        &self,
        context: &RequestContext,
        subject: &str,
    ) -> Result<Arc<Key>, Failure> {
        let replica = &self.replica;
        if subject.is_empty() {
            return Err(Rejection::invalid(
                "a sealed session needs a subject; hint: name the subject that its values belong to",
            )
            .into());
        }
        replica.barrier(context).await?;
        if replica.state.rows().subject(subject)?.is_none() {
            let key = Key::generate();
            let id = key.id().clone();
            let bytes = key.bytes().to_vec();
            let body = Body::PutSubject(PutSubject {
                name: subject.to_owned(),
                key_id: id.to_string(),
            });
            // Dry-run the command first, so that a rejected subject leaves no key behind on disk.
            let dry_run = Context {
                time_ms: 0,
                position: 0,
                term: 0,
                version: Version(replica.machine_version()),
                limits: &replica.settings.limits.machine_limits(),
                origin: &context.origin,
            };
            body.decide(&replica.state.rows(), dry_run)?;
            replica.check_writable()?;
            let keys = replica.keys.clone();
            let stored = tasks::spawn_blocking(move || keys.put(key)).await;
            stored.map_err(std::io::Error::other)??;
            let voters = self.distribute_key(&bytes).await?;
            let (index, _) = replica.propose_without_id(context, body).await?;
            replica.wait_until_applied(context, index).await?;
            if replica.group.status().voter_sets != voters {
                self.distribute_key(&bytes).await?;
            }
        }
        replica.key_of_subject(subject).await
    }

    /// Sends a key to the other members, and fails unless a quorum has stored it. Returns the voter sets that it
    /// checked.
    async fn distribute_key(&self, key: &[u8]) -> Result<Vec<BTreeSet<u64>>, Failure> {
        let replica = &self.replica;
        let voter_sets = replica.group.status().voter_sets;
        let copies = replica.completeness.other_members().into_iter();
        let copies = copies.map(async |id| replica.peers.put_key(id, key).await.ok().map(|()| id));
        let mut holders: BTreeSet<u64> = join_all(copies).await.into_iter().flatten().collect();
        holders.insert(replica.id());
        for voters in &voter_sets {
            let copies = voters.intersection(&holders).count();
            if copies <= voters.len() / 2 {
                return Err(Failure::Unavailable(format!(
                    "the session was not created, because only {copies} of {} nodes have the key of its subject; hint: retry when more nodes are up",
                    voters.len()
                )));
            }
        }
        Ok(voter_sets)
    }

    /// Destroys a subject's key on all nodes. The response says whether there was a key, and which nodes haven't
    /// confirmed its deletion yet.
    pub(crate) async fn erase_subject(
        &self,
        context: &RequestContext,
        subject: String,
    ) -> Result<(u64, EraseSubjectResponse), Failure> {
        let replica = &self.replica;
        let name = subject.clone();
        let body = Body::EraseSubject(EraseSubject { name });
        let (index, erased) = replica.propose_and_check_existed(context, body).await?;
        replica.wait_until_applied(context, index).await?;
        let row = replica.state.rows().subject(&subject)?;
        let id = row.and_then(|row| row.key_id.parse::<KeyId>().ok());
        let mut pending_nodes = Vec::new();
        if let Some(id) = id {
            self.destroy_erased_keys().await?;
            for member in replica.group.status().members {
                if member.id != replica.id() && !replica.peers.drop_key(member.id, &id).await {
                    pending_nodes.push(member.id);
                }
            }
        }
        let response = EraseSubjectResponse {
            erased,
            pending_nodes,
            open_jobs: Vec::new(),
        };
        Ok((index, response))
    }

    /// Fetches any missing keys that are needed to read a past state of a session.
    pub(crate) async fn fetch_keys_for_history(
        &self,
        context: &RequestContext,
        session_id: &str,
    ) -> Result<(), Failure> {
        let replica = &self.replica;
        if !is_sealed(session_id) || replica.session_key(context, session_id).await?.is_some() {
            return Ok(());
        }
        // The session has ended, so its subject is unknown. Usually no key is missing.
        let mut unresponsive = BTreeSet::new();
        for batch in self.missing_keys().await?.chunks(KEYS_PER_REQUEST_MAX) {
            replica
                .fetch_keys(batch.to_vec(), &mut unresponsive)
                .await?;
        }
        Ok(())
    }

    /// Destroys this node's copies of the keys whose erasure is in its log.
    pub(crate) async fn destroy_erased_keys(&self) -> Result<(), Failure> {
        self.with_ledger(|ledger, state, keys| ledger.catch_up(state, keys).map(drop))
            .await
    }

    pub(super) async fn missing_keys(&self) -> Result<Vec<KeyId>, Failure> {
        self.with_ledger(|ledger, state, keys| {
            Ok(ledger.catch_up(state, keys)?.iter().cloned().collect())
        })
        .await
    }

    /// Uses the ledger on a blocking thread.
    pub(super) async fn with_ledger<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut KeyLedger, &StateStore, &KeyStore) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let (ledger, keys) = (self.ledger.clone(), self.replica.keys.clone());
        self.replica
            .read_blocking(move |state| work(&mut ledger.locked(), state, &keys))
            .await
    }
}
