//! Manages the keys of subjects: creates them, finds them, and destroys them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures_util::future::join_all;
use snakepit_keys::{Key, KeyId};
use snakepit_machine::{Body, Context, EraseSubject, PutSubject, Rejection, RowsExt as _};
use snakepit_proto::session;

use super::sealing::is_sealed;
use crate::failure::Failure;
use crate::replica::{Replica, RequestContext};

/// Creates, distributes and erases the keys of subjects.
#[derive(Debug)]
pub(crate) struct Subjects {
    pub(super) replica: Arc<Replica>,
    /// Keys that belong to no subject, and when each of them was first noticed.
    pub(super) unused_keys: Mutex<BTreeMap<KeyId, Instant>>,
}

impl Subjects {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self {
            replica,
            unused_keys: Mutex::default(),
        }
    }

    /// The key of a subject. For a new subject, this creates the key. A majority of the voters has it on disk before
    /// values are encrypted with it.
    pub(crate) async fn subject_key(
        &self,
        context: &RequestContext,
        subject: &str,
    ) -> Result<Arc<Key>, Failure> {
        if subject.is_empty() {
            return Err(Rejection::invalid(
                "a sealed session needs a subject; hint: name the subject that its values belong to",
            )
            .into());
        }
        self.replica.barrier(context).await?;
        if self.replica.state.rows().subject(subject)?.is_none() {
            let key = Key::generate();
            let id = key.id().clone();
            let bytes = key.bytes().to_vec();
            let body = Body::PutSubject(PutSubject {
                name: subject.to_owned(),
                key_id: id.to_string(),
            });
            // A subject that is refused must not leave a key on the disks.
            let trial = Context {
                time_ms: 0,
                position: 0,
                term: 0,
                version: self.replica.machine_version(),
                limits: &self.replica.settings.limits.machine_limits(),
                origin: &context.origin,
            };
            body.decide(&self.replica.state.rows(), trial)?;
            self.replica.check_takes_writes()?;
            let keys = self.replica.keys.clone();
            tokio::task::spawn_blocking(move || keys.put(key))
                .await
                .map_err(std::io::Error::other)??;
            let voters = self.distribute_key(&bytes).await?;
            let mut origin = context.origin.as_ref().clone();
            origin.request_id.clear();
            let (index, _) = self
                .replica
                .propose_with_origin(context, origin, body)
                .await?;
            self.replica.wait_until_applied(context, index).await?;
            if self.replica.group.status().voter_sets != voters {
                self.distribute_key(&bytes).await?;
            }
        }
        self.replica.sealer().key_of_subject(subject).await
    }

    /// Copy a key of this node to the other members. Fails unless a majority of the voters has it. Returns these voters.
    async fn distribute_key(&self, key: &[u8]) -> Result<Vec<BTreeSet<u64>>, Failure> {
        let voter_sets = self.replica.group.status().voter_sets;
        let copies = self.replica.completeness.other_members().into_iter();
        let copies =
            copies.map(async |id| self.replica.peers.put_key(id, key).await.ok().map(|()| id));
        let mut holders: BTreeSet<u64> = join_all(copies).await.into_iter().flatten().collect();
        holders.insert(self.replica.id());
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

    /// Destroy the key of a subject on all nodes. Returns whether there was one, and the nodes that have not confirmed
    /// it yet.
    pub(crate) async fn erase_subject(
        &self,
        context: &RequestContext,
        subject: String,
    ) -> Result<(u64, session::EraseSubjectResponse), Failure> {
        let body = Body::EraseSubject(EraseSubject {
            name: subject.clone(),
        });
        let (index, existed) = self.replica.propose_done(context, body).await?;
        self.replica.wait_until_applied(context, index).await?;
        self.destroy_erased_keys().await?;
        let row = self.replica.state.rows().subject(&subject)?;
        let id = row.and_then(|row| row.key_id.parse::<KeyId>().ok());
        let mut pending_nodes = Vec::new();
        if let Some(id) = id {
            for member in self.replica.group.status().members {
                if member.id != self.replica.id()
                    && !self.replica.peers.drop_key(member.id, &id).await
                {
                    pending_nodes.push(member.id);
                }
            }
        }
        Ok((
            index,
            session::EraseSubjectResponse {
                erased: existed,
                pending_nodes,
            },
        ))
    }

    /// Copy the keys that are needed to read a past state of a session from other nodes, if they are missing here.
    pub(crate) async fn copy_past_keys(
        &self,
        context: &RequestContext,
        session_id: &str,
    ) -> Result<(), Failure> {
        if !is_sealed(session_id)
            || self
                .replica
                .sealer()
                .session_key(context, session_id)
                .await?
                .is_some()
        {
            return Ok(());
        }
        // The session has ended, so its subject is unknown: copy all missing keys.
        self.sync_keys().await.map(drop)
    }
}
