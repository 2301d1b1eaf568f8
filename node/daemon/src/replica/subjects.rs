//! Manages the keys of subjects: creates them, finds them, and destroys them.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use snakepit_machine::{Body, Context, EraseSubject, PutSubject, Rejection, RowsExt as _};
use snakepit_proto::session;

use crate::failure::{Failure, invalid_data};
use crate::replica::{Replica, RequestContext};
use crate::subject_keys::{Key, KeyId};

impl Replica {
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
        self.barrier(context).await?;
        if self.state.rows().subject(subject)?.is_none() {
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
                version: self.machine_version(),
                limits: &self.settings.limits.machine_limits(),
                origin: &context.origin,
            };
            body.decide(&self.state.rows(), trial)?;
            self.check_takes_writes()?;
            let keys = self.keys.clone();
            tokio::task::spawn_blocking(move || keys.put(key))
                .await
                .map_err(std::io::Error::other)??;
            let voters = self.distribute_key(&bytes).await?;
            let mut origin = context.origin.as_ref().clone();
            origin.request_id.clear();
            let (index, _) = self.propose_with_origin(context, origin, body).await?;
            self.wait_until_applied(context, index).await?;
            if self.group.status().voter_sets != voters {
                self.distribute_key(&bytes).await?;
            }
        }
        self.key_of_subject(subject).await
    }

    /// Copy a key of this node to the other members. Fails unless a majority of the voters has it. Returns these voters.
    async fn distribute_key(&self, key: &[u8]) -> Result<Vec<BTreeSet<u64>>, Failure> {
        let voter_sets = self.group.status().voter_sets;
        let copies = self.other_members().into_iter();
        let copies = copies.map(async |id| self.peers.put_key(id, key).await.ok().map(|()| id));
        let mut holders: BTreeSet<u64> = join_all(copies).await.into_iter().flatten().collect();
        holders.insert(self.id());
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

    /// The key of an existing subject, copied from another node if it is missing here.
    pub(crate) async fn key_of_subject(&self, subject: &str) -> Result<Arc<Key>, Failure> {
        let row = self.state.rows().subject(subject)?.ok_or_else(|| {
            Rejection::refused(format!(
                "subject {subject} has no key; hint: create its session again"
            ))
        })?;
        if row.erased_ms != 0 {
            return Err(Rejection::refused(format!(
                "the values of subject {subject} were erased; hint: begin a session of another subject"
            ))
            .into());
        }
        let id: KeyId = row.key_id.parse().map_err(invalid_data)?;
        if self.keys.get(&id).is_none() {
            self.copy_keys(vec![id.clone()], &mut BTreeSet::new())
                .await?;
        }
        self.keys.get(&id).ok_or_else(|| {
            Failure::Unavailable(format!(
                "no reachable node has the key of subject {subject}; hint: start the other nodes, and retry"
            ))
        })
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
        let (index, existed) = self.propose_done(context, body).await?;
        self.wait_until_applied(context, index).await?;
        self.destroy_erased_keys().await?;
        let row = self.state.rows().subject(&subject)?;
        let id = row.and_then(|row| row.key_id.parse::<KeyId>().ok());
        let mut pending_nodes = Vec::new();
        if let Some(id) = id {
            for member in self.group.status().members {
                if member.id != self.id() && !self.peers.drop_key(member.id, &id).await {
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
}
