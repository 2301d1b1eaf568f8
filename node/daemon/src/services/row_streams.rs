//! Limits for bulk reads. Each one occupies a thread and pins a snapshot of all rows, so only a few may run at once,
//! and a client that stops reading is cut off.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tonic::Status;

use crate::failure::Failure;
use crate::quota::QuotaPermit;
use crate::services::Scope;

/// The limit on concurrent bulk reads.
pub(super) const STREAMS_MAX: usize = 8;
/// How long a stream waits for a client that isn't reading.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Admits a bulk read, which counts against the limit until the permit is dropped.
pub(super) fn acquire_permit(scope: &Scope) -> Result<QuotaPermit, Failure> {
    let user = scope.context.user_name();
    scope.node.bulk_reads.try_acquire(user).ok_or_else(|| {
        let message = format!(
            "{STREAMS_MAX} clients are already running bulk reads on this node; hint: retry later, or use another node"
        );
        Failure::Exhausted(message, None)
    })
}

/// Sends a message from a blocking thread. Returns false if the client has closed the stream or stopped reading.
pub(super) fn send<T>(messages: &mpsc::Sender<Result<T, Status>>, message: T) -> bool {
    send_result(messages, Ok(message))
}

/// Like [`send`], but can also send an error.
pub(super) fn send_result<T>(
    messages: &mpsc::Sender<Result<T, Status>>,
    result: Result<T, Status>,
) -> bool {
    match messages.try_send(result) {
        Ok(()) => true,
        Err(mpsc::error::TrySendError::Closed(_)) => false,
        Err(mpsc::error::TrySendError::Full(message)) => {
            let send = messages.send_timeout(message, CLIENT_TIMEOUT);
            Handle::current().block_on(send).is_ok()
        }
    }
}
