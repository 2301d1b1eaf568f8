//! Serves HTTP on a listener: HTTP/2 if the TLS handshake negotiated it, otherwise HTTP/1.

use std::io;
use std::time::Duration;

use axum::{Extension, Router, middleware};
use futures_util::FutureExt as _;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulShutdown;
use hyper_util::service::TowerToHyperService;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected as _;

use super::http2::Http2;
use super::listener::Listener;
use super::{CONNECTION_IDLE_TIMEOUT, unread};
use crate::tasks;

/// Serves HTTP until `stop`, and then waits up to `grace` for running requests. Idle connections are closed after
/// [`CONNECTION_IDLE_TIMEOUT`], and every request has a [`Remote`](super::Remote) extension.
///
/// Fails only if the listener has no local address. An error on a connection ends only that connection.
pub(crate) async fn serve_http(
    mut listener: Listener,
    router: Router,
    stop: CancellationToken,
    grace: Duration,
) -> io::Result<()> {
    let address = listener.address()?;
    tracing::info!(%address, "serving HTTP");
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(CONNECTION_IDLE_TIMEOUT);
    let router = router.layer(middleware::map_request(unread::drain_body_on_drop));
    let http2 = Http2 {
        router: router.clone(),
        limit: listener.limit.clone(),
        connections_max: listener.connections_max,
        stop: stop.clone(),
    };
    let graceful = GracefulShutdown::new();
    while let Some(connection) = stop.run_until_cancelled(listener.accept()).await {
        if connection.is_http2 {
            let (served, watcher) = (http2.clone().serve(connection), graceful.watcher());
            tasks::spawn(async move {
                served.await;
                drop(watcher);
            });
            continue;
        }
        let router = connection.mark_tool_streams(router.clone());
        let router = router.layer(Extension(connection.connect_info()));
        let service = TowerToHyperService::new(router);
        let connection = http.serve_connection(TokioIo::new(connection), service);
        tasks::spawn(graceful.watch(connection).map(drop));
    }
    drop(listener);
    if timeout(grace, graceful.shutdown()).await.is_err() {
        tracing::warn!("HTTP connections were still open at the end of the grace period");
    }
    Ok(())
}
