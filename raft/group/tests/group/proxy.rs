//! A proxy in front of a node. Its port stays the same when the node restarts. It counts the received bytes, and can
//! disconnect the node.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

#[derive(Debug)]
struct Shared {
    /// The address of the node; `None` while the node is down or disconnected.
    target: watch::Sender<Option<SocketAddr>>,
    /// Changes when the open connections must stop forwarding.
    freezes: watch::Sender<()>,
    connections: AtomicU64,
    bytes_received: AtomicU64,
    /// Number of received bytes after which one connection is closed. The first connection that exceeds it resets this
    /// to `None`.
    close_after: Mutex<Option<u64>>,
}

#[derive(Clone, Debug)]
pub struct Proxy {
    pub address: SocketAddr,
    shared: Arc<Shared>,
}

impl Proxy {
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Arc::new(Shared {
            target: watch::Sender::new(None),
            freezes: watch::Sender::new(()),
            connections: AtomicU64::new(0),
            bytes_received: AtomicU64::new(0),
            close_after: Mutex::new(None),
        });
        let this = Self { address, shared };
        let proxy = this.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(proxy.clone().forward(stream));
            }
        });
        this
    }

    /// Forward connections to a node, or close all connections and accept no new ones.
    pub fn set_target(&self, node: Option<SocketAddr>) {
        self.shared.target.send_replace(node);
    }

    pub fn target(&self) -> Option<SocketAddr> {
        *self.shared.target.borrow()
    }

    /// Close the first connection that receives more than `bytes`.
    pub fn close_after(&self, bytes: u64) {
        *self.shared.close_after.lock().unwrap() = Some(bytes);
    }

    /// Whether a connection was closed because of [`Proxy::close_after`].
    pub fn has_closed_connection(&self) -> bool {
        self.shared.close_after.lock().unwrap().is_none()
    }

    /// Keep the current connections open, but forward nothing on them. New connections work.
    pub fn freeze_connections(&self) {
        self.shared.freezes.send_replace(());
    }

    /// Number of accepted connections so far.
    pub fn connections(&self) -> u64 {
        self.shared.connections.load(Ordering::SeqCst)
    }

    pub fn bytes_received(&self) -> u64 {
        self.shared.bytes_received.load(Ordering::SeqCst)
    }

    async fn forward(self, stream: TcpStream) {
        self.shared.connections.fetch_add(1, Ordering::SeqCst);
        let mut freezes = self.shared.freezes.subscribe();
        let mut target = self.shared.target.subscribe();
        let Some(node) = *target.borrow_and_update() else {
            return;
        };
        let Ok(outgoing) = TcpStream::connect(node).await else {
            return;
        };
        let _ = (stream.set_nodelay(true), outgoing.set_nodelay(true));
        let (mut from_peer, mut to_peer) = stream.into_split();
        let (mut from_node, mut to_node) = outgoing.into_split();
        // The task may notice a change of the target late. What arrives after the change must not pass.
        let current = target.clone();
        let is_cut = || current.has_changed().unwrap_or(true);
        tokio::select! {
            biased;
            _ = target.changed() => {}
            _ = freezes.changed() => std::future::pending().await,
            _ = async {
                let mut buffer = vec![0; 64 << 10];
                let mut bytes = 0;
                while let Ok(read) = from_peer.read(&mut buffer).await {
                    if read == 0 || is_cut() || to_node.write_all(&buffer[..read]).await.is_err() {
                        break;
                    }
                    bytes += read as u64;
                    self.shared.bytes_received.fetch_add(read as u64, Ordering::SeqCst);
                    let mut limit = self.shared.close_after.lock().unwrap();
                    if limit.is_some_and(|limit| bytes > limit) {
                        *limit = None;
                        break;
                    }
                }
            } => {}
            _ = copy(&mut from_node, &mut to_peer) => {}
        }
    }
}
