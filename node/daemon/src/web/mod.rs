//! The servers for the HTTP API, MCP and the console: that of a node, and that of `snakepit console`.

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

use crate::failure::plain_page;
use crate::gate::{Users, WebGate, is_malformed_token};
use crate::listen::{Listener, REQUESTS_GRACE, serve_http};
use crate::locks::Locked as _;
use crate::services::Node;

/// Serve the web port of a node until `stop`. `client_address` is that of its other clients.
pub(crate) async fn serve(
    node: Arc<Node>,
    client_address: SocketAddr,
    users: Arc<Users>,
    listener: Listener,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let settings = &node.replica.settings;
    let gate = WebGate::new(settings, Some(users));
    let client = OwnClient::new(settings.node.clone(), client_address)?;
    let console = console(move || client.get(), Host::Node, gate.clone());
    let time_limit = Duration::from_millis(settings.limits.request_timeout_ms);
    let checkers = Arc::new(Checkers::new(time_limit));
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

/// A client with all rights, of the node itself.
struct OwnClient {
    settings: NodeSettings,
    address: SocketAddr,
    /// The client, and the digest of the node key that it uses.
    current: Mutex<(Client, blake3::Hash)>,
}

impl OwnClient {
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

    /// The node key can change while the node runs.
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
    blake3::hash(&Zeroizing::new(
        std::fs::read(&settings.key).unwrap_or_default(),
    ))
}

fn connect(settings: &NodeSettings, address: SocketAddr) -> Result<Client, ClientError> {
    let options = ClientOptions {
        access: settings.access()?,
        // Other nodes do not know who sits at the browser.
        principal: match settings.same_user_only {
            true => local_user::name(),
            false => "console".into(),
        },
        ..ClientOptions::default()
    };
    Client::new([address.to_string().parse()?], options)
}

/// The console has the rights of its client, so only callers who may do everything get it.
fn console(
    client: impl Fn() -> Client + Send + Sync + 'static,
    host: Host,
    gate: WebGate,
) -> Router {
    let check = async |State(gate): State<WebGate>, request: Request, next: Next| -> Response {
        let (mut head, body) = request.into_parts();
        let problem = match gate.check(&mut head).await {
            Ok(visitor) if visitor.is_trusted() => return next.run(Request::from_parts(head, body)).await,
            Err(status) if status.code() == tonic::Code::PermissionDenied || is_malformed_token(&status) => plain_page(&status),
            _ => "this console is only for the Unix user who runs it\nhint: run `snakepit console` on your own machine, after `snakepit login`\n".into(),
        };
        (StatusCode::FORBIDDEN, problem).into_response()
    };
    snakepit_console::router(client, host).route_layer(middleware::from_fn_with_state(gate, check))
}

/// A console on the machine of its user, for the browsers of the same Unix user.
#[derive(Debug)]
pub struct OwnConsole {
    listener: Listener,
    gate: WebGate,
}

impl OwnConsole {
    /// Listen on loopback. With port 0, the system selects a free one.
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
    /// The system does not know it.
    pub fn address(&self) -> std::io::Result<SocketAddr> {
        self.listener.address()
    }

    /// Show the cluster of a client, with the rights of this client, until the future is dropped.
    ///
    /// # Errors
    ///
    /// See [`Self::address`].
    pub async fn serve(self, client: Client) -> std::io::Result<()> {
        let router = console(move || client.clone(), Host::Command, self.gate);
        serve_http(
            self.listener,
            router,
            CancellationToken::new(),
            REQUESTS_GRACE,
        )
        .await
    }
}
