//! The restored clusters that a client has used. It names them in each request, so that nodes of the clusters that they
//! have replaced refuse it.

use std::sync::{Mutex, PoisonError};

use snakepit_proto::headers;
use snakepit_proto::history::HistoryRank;
use tonic::metadata::MetadataMap;

use crate::indexed::header;

/// Maximum number of lines that are remembered.
const LINES_MAX: usize = 8;

/// The highest rank of each line, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct Histories(Mutex<Vec<HistoryRank>>);

impl Histories {
    /// Remember the history in the headers of a response.
    pub fn hear(&self, response: &MetadataMap) {
        let rank = header(response, headers::HISTORY).and_then(|text| text.parse().ok());
        let Some(rank): Option<HistoryRank> = rank else {
            return;
        };
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match seen.iter_mut().find(|seen| seen.line == rank.line) {
            Some(seen) => seen.rank = seen.rank.max(rank.rank),
            None => seen.push(rank),
        }
        if seen.len() > LINES_MAX {
            seen.remove(0);
        }
    }

    /// Add the histories to the headers of a request.
    pub fn tell(&self, request: &mut MetadataMap) {
        let seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !seen.is_empty() {
            let texts: Vec<_> = seen.iter().map(ToString::to_string).collect();
            headers::insert_text(request, headers::HISTORY, &texts.join(","));
        }
    }
}
