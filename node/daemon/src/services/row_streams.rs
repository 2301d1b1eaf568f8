//! Streams of many rows. Each one occupies a thread and a view of all rows, so their number and their time are limited.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tonic::Status;

use crate::failure::Failure;
use crate::quota::QuotaPermit;
use crate::services::Scope;

/// Maximum number of streams at the same time.
pub(super) const STREAMS_MAX: usize = 8;
/// Time after which a stream ends if the client does not read.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Allow another stream. It counts until the permit is dropped.
pub(super) fn allow(scope: &Scope) -> Result<QuotaPermit, Failure> {
    let permit = scope
        .node
        .row_readers
        .try_acquire(scope.context.user_name());
    permit.ok_or_else(|| {
        let message = format!(
            "{STREAMS_MAX} clients are already running bulk reads on this node; hint: retry later, or use another node"
        );
        Failure::Exhausted(message, None)
    })
}

/// Send a message from a thread that may block. Returns false if the client closed the stream, or does not read in time.
pub(super) fn send<T>(messages: &mpsc::Sender<Result<T, Status>>, message: T) -> bool {
    send_result(messages, Ok(message))
}

/// Like [`send`], also for an error.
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
