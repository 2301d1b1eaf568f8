//! Where a request comes from.

use serde::{Deserialize, Serialize};

use crate::{ID_BYTES_MAX, Principal};

/// Who sent a request, and through which tool call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Id of the request, so that a retry takes effect only once; empty if none.
    pub request_id: String,
    /// Whether an earlier attempt of the request may have taken effect.
    pub is_repeat: bool,
    /// The caller.
    pub principal: Principal,
    /// The tool call that sent the request; empty if none.
    pub call_id: String,
    /// The tool of that call.
    pub tool: String,
    /// The worker of that call, as a [`WorkerLabel`](crate::WorkerLabel).
    pub worker: String,
    /// The node that received the request.
    pub node: u64,
    /// The optimization whose locks the request holds; empty if none.
    pub optimization_id: String,
}

impl Origin {
    /// The id under which this request runs if another principal has already used its id: `ID@HASH`.
    pub fn personal_request_id(&self) -> String {
        // FNV-1a. Nodes check whose an answer is, so a collision cannot give it to the wrong caller.
        let bytes = self
            .principal
            .name
            .bytes()
            .chain([0])
            .chain(self.request_id.bytes());
        let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
        });
        let suffix = format!("@{hash:016x}");
        let end = self
            .request_id
            .floor_char_boundary(ID_BYTES_MAX - suffix.len());
        format!("{}{suffix}", &self.request_id[..end])
    }
}
