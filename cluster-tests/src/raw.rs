//! Requests without the client library: no retries, any metadata, and access to the whole response.

use prost_types::Any;
use snakepit_proto::bridge::bridge_service_client::BridgeServiceClient;
use snakepit_proto::headers;
use snakepit_proto::values::TYPE_URL_PREFIX;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

use crate::Cluster;

/// Largest message accepted.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

impl Cluster {
    /// A connection to a node.
    pub async fn channel(&self, id: u64) -> Channel {
        let uri = format!("http://{}", self.node_ref(id).addresses.client);
        let endpoint = Endpoint::from_shared(uri).expect("an address");
        endpoint
            .tcp_nodelay(true)
            .connect()
            .await
            .unwrap_or_else(|error| panic!("node {id}: {error}"))
    }

    /// A client of the bridge protocol for one node.
    pub async fn bridge(&self, id: u64) -> BridgeServiceClient<Channel> {
        BridgeServiceClient::new(self.channel(id).await)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Get a page from a node's HTTP listener. Returns the status code and the whole response.
    pub async fn http(&self, id: u64, path: &str) -> (String, String) {
        self.http_with(id, path, "").await
    }

    /// The value of a metric on a node. `metric` includes the labels.
    pub async fn metric(&self, id: u64, metric: &str) -> Result<f64, String> {
        let (_, page) = self.http(id, "/metrics").await;
        let mut lines = page.lines().filter_map(|line| line.rsplit_once(' '));
        let value = lines.find(|(name, _)| *name == metric);
        let value = value.and_then(|(_, value)| value.parse().ok());
        value.ok_or_else(|| format!("node {id} has no {metric}"))
    }

    /// Like [`Self::http`], with more headers. Each ends with a line break.
    pub async fn http_with(&self, id: u64, path: &str, headers: &str) -> (String, String) {
        http_get(&self.node_ref(id).addresses.http, path, headers).await
    }
}

/// Like [`Cluster::http_with`], for any listener.
pub async fn http_get(address: &str, path: &str, headers: &str) -> (String, String) {
    let stream = tokio::net::TcpStream::connect(address).await;
    let mut stream = stream.unwrap_or_else(|error| panic!("{address}: {error}"));
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n{headers}Connection: close\r\n\r\n");
    let mut response = String::new();
    let exchange = async {
        stream.write_all(request.as_bytes()).await?;
        stream.read_to_string(&mut response).await
    };
    exchange.await.expect("the node responds");
    let code = response.split(' ').nth(1).unwrap_or("").to_owned();
    (code, response)
}

/// A request with metadata.
pub fn with_metadata<T>(message: T, metadata: &[(&'static str, &str)]) -> Request<T> {
    let mut request = Request::new(message);
    for (name, value) in metadata {
        headers::insert_text(request.metadata_mut(), name, value);
    }
    request
}

/// A request with an id.
pub fn with_request_id<T>(message: T, request_id: &str) -> Request<T> {
    with_metadata(message, &[(headers::REQUEST_ID, request_id)])
}

/// An encoded integer.
pub fn integer(number: i64) -> Any {
    any("integer", number.to_string())
}

/// An encoded value, from its JSON.
pub fn any(type_name: &str, json: impl Into<Vec<u8>>) -> Any {
    Any {
        type_url: format!("{TYPE_URL_PREFIX}{type_name}"),
        value: json.into(),
    }
}

/// The log index that a response reflects.
///
/// # Panics
///
/// If the response does not have one.
pub fn index<T>(response: &Response<T>) -> u64 {
    let value = response
        .metadata()
        .get(headers::INDEX)
        .expect("the response has an index");
    value
        .to_str()
        .expect("it is ASCII")
        .parse()
        .expect("it is a number")
}

/// Check that a request was refused with this code and a message that contains `text`, and that it had no effect.
/// Returns the status.
///
/// # Panics
///
/// If any of this is not true.
pub fn assert_refused<T: std::fmt::Debug>(
    result: Result<T, Status>,
    code: Code,
    text: impl AsRef<str>,
) -> Status {
    let status = result.expect_err("it is refused");
    assert_eq!(status.code(), code, "{status:?}");
    assert_eq!(header_of(&status, headers::DONE), "no", "{status:?}");
    let text = text.as_ref();
    assert!(
        status.message().contains(text),
        "{text:?} is not in: {}",
        status.message()
    );
    status
}

/// A header of a failed request; empty if it is missing.
pub fn header_of<'a>(status: &'a Status, header: &str) -> &'a str {
    status
        .metadata()
        .get(header)
        .and_then(|value| value.to_str().ok())
        .unwrap_or("")
}
