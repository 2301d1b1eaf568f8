//! The web port: the HTTP API (`api`), MCP (`mcp`) and the console. The first two call the services through `client`.
//! This module also has the local server behind `snakepit console`.

mod api;
mod client;
mod event_stream;
mod mcp;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use snakepit_client::{Client, ClientError, ClientOptions, local_user};
use snakepit_config::{NodeSettings, Settings};
use snakepit_console::Host;
use snakepit_json::checkers::Checkers;
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

use crate::failure::to_plain_text;
use crate::gate::{Users, WebGate, is_malformed_token};
use crate::listen::{Listener, REQUESTS_GRACE, serve_http};
use crate::locks::Locked as _;
use crate::services::Node;
use crate::telemetry::access::Kind;

/// Serves a node's web port until `stop`. `client_address` is the node's gRPC address, which the console connects to.
pub(crate) async fn serve(
    node: Arc<Node>,
    client_address: SocketAddr,
    users: Arc<Users>,
    listener: Listener,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let settings = &node.replica.settings;
    let gate = WebGate::new(settings, Some(users));
    // The console's client uses this setting only to choose its principal.
    let own_node = NodeSettings {
        same_user_only: settings.verifies_local_user(),
        ..settings.node.clone()
    };
    let client = LocalClient::new(own_node, client_address)?;
    let console = console(move || client.get(), Host::Node, gate.clone());
    let timeout = Duration::from_millis(settings.limits.request_timeout_ms);
    let checkers = Arc::new(Checkers::new(timeout));
    let endpoint = mcp::Endpoint::new(node.clone(), gate.clone(), checkers.clone());
    let api = api::Api {
        node,
        gate,
        checkers,
        stop: stop.clone(),
    };
    let router = api.add_routes(mcp::add_routes(console, endpoint));
    Ok(serve_http(listener, router, stop, REQUESTS_GRACE).await?)
}

/// A fully privileged client of this node.
struct LocalClient {
    settings: NodeSettings,
    address: SocketAddr,
    /// The client, and a digest of the node key that it was created with.
    current: Mutex<(Client, blake3::Hash)>,
}

impl LocalClient {
    fn new(settings: NodeSettings, mut address: SocketAddr) -> Result<Self, ClientError> {
        if address.ip().is_unspecified() {
            address.set_ip(match address {
                SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
            });
        }
        let digest = key_digest(&settings);
        let current = Mutex::new((connect(&settings, address)?, digest));
        Ok(Self {
            settings,
            address,
            current,
        })
    }

    /// Returns the client, and recreates it if the node key has been rotated.
    fn get(&self) -> Client {
        let digest = key_digest(&self.settings);
        let mut current = self.current.locked();
        if digest != current.1
            && let Ok(client) = connect(&self.settings, self.address)
        {
            *current = (client, digest);
        }
        current.0.clone()
    }
}

fn key_digest(settings: &NodeSettings) -> blake3::Hash {
    let key = Zeroizing::new(std::fs::read(&settings.key).unwrap_or_default());
    blake3::hash(&key)
}

fn connect(settings: &NodeSettings, address: SocketAddr) -> Result<Client, ClientError> {
    let options = ClientOptions {
        access: settings.access()?,
        // Other nodes can't tell who is using the browser.
        principal: match settings.same_user_only {
            true => local_user::name(),
            false => "console".into(),
        },
        ..ClientOptions::default()
    };
    Client::new([address.to_string().parse()?], options)
}

/// The console's routes. It acts with its client's permissions, so only fully trusted callers may use it.
fn console(
    client: impl Fn() -> Client + Send + Sync + 'static,
    host: Host,
    gate: WebGate,
) -> Router {
    let check = async |State(gate): State<WebGate>, request: Request, next: Next| -> Response {
        let (mut head, body) = request.into_parts();
        let sender = gate.check(&mut head).await;
        if let Some(user) = sender.as_ref().ok().filter(|it| !it.is_trusted()) {
            user.access("console")
                .record(Kind::Denial, "the console accepts no tokens");
        }
        let problem = match sender {
            Ok(sender) if sender.is_trusted() => return next.run(Request::from_parts(head, body)).await,
            Err(status) if status.code() == tonic::Code::PermissionDenied || is_malformed_token(&status) => to_plain_text(&status),
            _ => "this console is only for the Unix user who runs it\nhint: run `snakepit console` on your own machine, after `snakepit login`\n".into(),
        };
        (StatusCode::FORBIDDEN, problem).into_response()
    };
    snakepit_console::router(client, host).route_layer(middleware::from_fn_with_state(gate, check))
}

/// A console that runs on the user's own machine, and only serves the same Unix user.
#[derive(Debug)]
pub struct LocalConsole {
    listener: Listener,
    gate: WebGate,
}

impl LocalConsole {
    /// Listens on loopback. With port 0, the system picks a free port.
    ///
    /// # Errors
    ///
    /// The port is in use.
    pub async fn bind(port: u16) -> anyhow::Result<Self> {
        let mut settings = Settings::default();
        settings.node.same_user_only = true;
        Ok(Self {
            listener: Listener::for_browsers((Ipv4Addr::LOCALHOST, port).into(), &settings).await?,
            gate: WebGate::new(&settings, None),
        })
    }

    /// The bound address.
    ///
    /// # Errors
    ///
    /// The system can't report it.
    pub fn address(&self) -> std::io::Result<SocketAddr> {
        self.listener.address()
    }

    /// Serves the console for `client`'s cluster, with that client's permissions, until the future is dropped.
    ///
    /// # Errors
    ///
    /// See [`Self::address`].
    pub async fn serve(self, client: Client) -> std::io::Result<()> {
        let router = console(move || client.clone(), Host::Command, self.gate);
        let never = CancellationToken::new();
        serve_http(self.listener, router, never, REQUESTS_GRACE).await
    }
}

/// An unguessable id: 128 random bits in hex.
fn random_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}
