//! The lineages of restored clusters that a client has seen. It sends them with every request, so that the nodes of a
//! cluster that a restore has replaced reject it.

use std::sync::{Mutex, PoisonError};

use snakepit_proto::headers;
use snakepit_proto::lineage::HistoryRank;
use tonic::metadata::MetadataMap;

use crate::response::header;

/// Maximum number of lineages to remember.
const LINEAGES_MAX: usize = 8;

/// The highest rank seen in each lineage, oldest lineage first.
#[derive(Debug, Default)]
pub(crate) struct Lineages(Mutex<Vec<HistoryRank>>);

impl Lineages {
    /// Remember the lineage in the headers of a response.
    pub fn record(&self, response: &MetadataMap) {
        let rank = header(response, headers::HISTORY).and_then(|text| text.parse().ok());
        let Some(rank): Option<HistoryRank> = rank else {
            return;
        };
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match seen.iter_mut().find(|seen| seen.line == rank.line) {
            Some(seen) => seen.rank = seen.rank.max(rank.rank),
            None => seen.push(rank),
        }
        if seen.len() > LINEAGES_MAX {
            seen.remove(0);
        }
    }

    /// Add the lineages to the headers of a request.
    pub fn send(&self, request: &mut MetadataMap) {
        let seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !seen.is_empty() {
            let texts: Vec<_> = seen.iter().map(ToString::to_string).collect();
            headers::insert_text(request, headers::HISTORY, &texts.join(","));
        }
    }
}
