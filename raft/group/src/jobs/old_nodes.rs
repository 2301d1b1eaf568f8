//! Moves jobs past 0.9.0 nodes, which just let the reservation of a job that they can't run expire. Delete this module, with
//! `reports_declines` and `knows_declines`, once 0.9.0 is no longer the previous release.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use super::lane::Reservation;
use crate::store::job_usage::PoolId;

pub(super) const JITTER_MS: u64 = 250;

/// What one update of the queues has learned about such nodes.
#[derive(Default)]
pub(super) struct OldNodes {
    unclaimed_by: Option<PoolId>,
}

impl OldNodes {
    /// Lengthen their reservations, because jobs that expired together would be dealt to the same wrong pools in every round.
    /// The jitter depends only on the turn, so tests are repeatable.
    pub(super) fn add_jitter(reservation: &mut Reservation, turn: u64) {
        if !reservation.reports_declines {
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(turn);
            reservation.end += Duration::from_millis(hash % JITTER_MS);
        }
    }

    pub(super) fn record_unclaimed(&mut self, reservation: Reservation) {
        if !reservation.reports_declines {
            self.unclaimed_by = Some(reservation.pool);
        }
    }

    /// Sorts pools so that an unclaimed job moves on to the next id, and so visits all of them.
    pub(super) fn order_of(&self, pool: PoolId) -> Option<(bool, PoolId)> {
        self.unclaimed_by.as_ref().map(|it| (pool <= *it, pool))
    }
}
