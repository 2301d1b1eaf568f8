//! Offers: external processes name their pool themselves. Processes with the same offer name share its calls, and the offer
//! ends when its last process disconnects.

use std::sync::Arc;

use snakepit_proto::pool_defaults::{CANCEL_GRACE_MS, DRAIN_TIMEOUT_MS};
use tonic::Status;

use crate::kind::PoolKind;
use crate::pool::Pool;
use crate::pools::Pools;
use crate::settings::PoolSettings;

/// Maximum number of offers on one node.
const OFFERS_MAX: usize = 256;

impl Pools {
    /// The pool of an offer. Creates it if necessary.
    pub(crate) fn offer_pool(&self, name: &str) -> Result<Arc<Pool>, Status> {
        let settings = PoolSettings {
            name: name.to_owned(),
            adapter: "outside".into(),
            cancel_grace_ms: CANCEL_GRACE_MS.into(),
            drain_timeout_ms: DRAIN_TIMEOUT_MS.into(),
            ..PoolSettings::default()
        };
        let settings = settings.for_external_workers();
        if let Some(problem) = settings.validate().first() {
            return Err(Status::invalid_argument(format!("offer: {problem}")));
        }
        self.update(|pools| {
            let existing = pools.iter().find(|pool| pool.name == name);
            if existing.is_some_and(|pool| pool.kind != PoolKind::Offer) || self.inner.reserved.lock().contains(name)
            {
                return Err(Status::already_exists(format!(
                    "{name} is already the name of a worker pool; hint: offer the tools under another name"
                )));
            }
            if let Some(pool) = existing {
                return Ok(pool.clone());
            }
            if pools.iter().filter(|pool| pool.kind == PoolKind::Offer).count() >= OFFERS_MAX {
                return Err(Status::resource_exhausted(format!(
                    "this node already has {OFFERS_MAX} offers; hint: use another node"
                )));
            }
            let pool = Pool::new(settings, self.inner.shared.clone(), PoolKind::Offer);
            pools.push(pool.clone());
            Ok(pool)
        })
    }

    /// Remove offers without processes. Their queued calls go back to the router, because other nodes may have processes.
    pub(crate) fn remove_unused_offers(&self) {
        let is_unused =
            |pool: &mut Arc<Pool>| pool.kind == PoolKind::Offer && pool.state().workers.is_empty();
        for pool in self.update(|pools| Vec::from_iter(pools.extract_if(.., is_unused))) {
            pool.stop.cancel();
            pool.update(|state| state.give_back(|_| usize::MAX));
        }
    }
}
