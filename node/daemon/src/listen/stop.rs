//! The gentle stop of a server.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

/// Time that running requests have to finish when the node stops.
pub(crate) const REQUESTS_GRACE: Duration = snakepit_pool::STOP_GRACE_DEFAULT;

/// Run a gRPC server until it ends, or until the grace period after `stop` is over.
pub(crate) async fn with_grace_period(
    server: impl Future<Output = Result<(), tonic::transport::Error>>,
    stop: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    let grace_period = async {
        stop.cancelled().await;
        tokio::time::sleep(REQUESTS_GRACE).await;
    };
    tokio::select! {
        result = server => result,
        () = grace_period => Ok(()),
    }
}
