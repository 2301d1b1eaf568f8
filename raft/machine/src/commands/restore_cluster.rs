use serde::{Deserialize, Serialize};

use super::{CommandBody, Context, DecideError, Decision};
use crate::{Answer, Payload, Rows, stored};

/// The events of another cluster, or of this one, were replayed on one new node. So auditors see why later checkpoints of
/// the old nodes do not match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreCluster {
    /// Id of the cluster whose events were replayed.
    pub source: String,
    /// Number of its later events that were left out.
    pub left_out: u64,
}

impl CommandBody for RestoreCluster {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn decide(&self, _: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let restored = stored::ClusterRestored {
            source: self.source.clone(),
            position: context.position - 1,
            left_out: self.left_out,
            ..Default::default()
        };
        Ok(Decision {
            answer: Answer::Done { existed: true },
            events: vec![Payload::ClusterRestored(restored)],
        })
    }
}
