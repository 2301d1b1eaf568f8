//! Binds sessions to workers, for pools with strict affinity.
//!
//! The binding is stored in the session, so every node uses the same worker. Worker ids are never reused, so a call
//! can't silently reach a replacement that lacks the session's in-memory state.

use snakepit_machine::{Answer, BindWorker, Body, UnbindWorker};
use snakepit_pool::{CallError, ToolCall, events};

use super::Dispatcher;
use crate::failure::{Failure, request_id_reused};
use crate::request::RequestContext;
use crate::tools::placement::{Target, preferred_worker};

impl Dispatcher {
    /// The worker that the call's session is bound to. Binds the session first if necessary.
    pub(super) async fn bound_worker(
        &self,
        call: &ToolCall,
        pool: &str,
    ) -> Result<Target, Failure> {
        let context = self.replica.call_context(call)?;
        let session_id = call.session_id();
        let pool_name = pool.to_owned();
        let read = self
            .replica
            .read_rows(&context, session_id, move |_, session, _| {
                Ok(session.bindings.get(&pool_name).cloned())
            });
        let binding = read.await?.1;
        let newly_bound = binding.is_none();
        let (node, worker) = match binding {
            Some(binding) => (binding.node, binding.worker),
            None => self.bind(&context, session_id, pool).await?,
        };
        let is_local = node == self.replica.id();
        let is_alive = if is_local {
            self.pools.has_worker(pool, &worker)
        } else {
            // A late load report from a busy node doesn't mean that its worker is gone.
            self.peers.is_reachable(node)
                || self.peers.has_call(node, &call.call_id).await.is_some()
        };
        if !is_alive {
            self.unbind(call, pool, &worker).await?;
            let (pool, worker_id) = (pool.to_owned(), worker);
            return Err(CallError::BoundWorkerGone { pool, worker_id }.into());
        }
        Ok(Target {
            node: (!is_local).then_some(node),
            pool: pool.to_owned(),
            worker,
            newly_bound,
            ..Target::default()
        })
    }

    async fn bind(
        &self,
        context: &RequestContext,
        session_id: &str,
        pool: &str,
    ) -> Result<(u64, String), Failure> {
        let Some((node, worker, _)) = preferred_worker(&*self.catalog, session_id, pool) else {
            if let Some(error) = self.pools.no_workers_error(pool) {
                return Err(error.into());
            }
            return Err(Failure::Unavailable(format!(
                "no worker of pool {pool} serves; hint: not done, retry; see snakepit pool stats"
            )));
        };
        let body = Body::BindWorker(BindWorker {
            session_id: session_id.to_owned(),
            pool: pool.to_owned(),
            node,
            worker,
            replaces: String::new(),
        });
        let Answer::WorkerBound {
            node,
            worker,
            bound,
        } = self.replica.propose(context, body).await?.1
        else {
            return Err(request_id_reused());
        };
        if bound {
            events::affinity_assigned(pool, session_id, &worker);
        }
        Ok((node, worker))
    }

    /// Removes a binding, so that the session's next call binds it to another worker.
    pub(super) async fn unbind(
        &self,
        call: &ToolCall,
        pool: &str,
        worker: &str,
    ) -> Result<(), Failure> {
        let body = Body::UnbindWorker(UnbindWorker {
            session_id: call.session_id().to_owned(),
            pool: pool.to_owned(),
            worker: worker.to_owned(),
        });
        self.replica.propose_for_call(call, "", body).await?;
        events::affinity_broken(pool, call.session_id(), worker, "worker_lost");
        Ok(())
    }
}
