//! Connections, and unary gRPC calls whose request is encoded once, before the measurement.

use std::marker::PhantomData;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use prost::Message;
use snakepit_proto::codec::Codec as MessageCodec;
use snakepit_proto::transport::{Security, WholeRequests, connect};
use tonic::client::Grpc;
use tonic::codec::{Codec, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

/// Number of clients that share a connection by default.
const CLIENTS_PER_CONNECTION: usize = 32;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Connections to endpoints, in turn.
#[derive(Clone, Debug)]
pub struct Connections(Vec<Channel>);

impl Connections {
    /// Connect lazily for a number of clients. `connections` is the total number of connections. By default, each
    /// endpoint gets the same number, but there are at most as many connections as clients.
    pub fn new(
        addresses: &[String],
        clients: usize,
        connections: Option<usize>,
        security: &Security,
    ) -> Result<Self, tonic::transport::Error> {
        let count = connections.unwrap_or_else(|| default_count(addresses.len(), clients));
        let addresses = addresses.iter().cycle().take(count.max(1));
        let channel = |address: &String| {
            let endpoint = Endpoint::from_shared(format!("http://{address}"))?
                .connect_timeout(CONNECT_TIMEOUT)
                .tcp_nodelay(true);
            Ok(connect(endpoint, security.clone()))
        };
        addresses.map(channel).collect::<Result<_, _>>().map(Self)
    }

    /// Number of connections.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// The connection of a client.
    pub fn for_client(&self, client: usize) -> Channel {
        self.0[client % self.0.len()].clone()
    }
}

fn default_count(endpoints: usize, clients: usize) -> usize {
    let per_endpoint = clients.div_ceil(endpoints * CLIENTS_PER_CONNECTION);
    (endpoints * per_endpoint).min(clients)
}

/// Sends the same request to one method, any number of times.
#[derive(Clone, Debug)]
pub struct RepeatedCall {
    grpc: Grpc<WholeRequests<Channel>>,
    path: PathAndQuery,
    body: Bytes,
    /// Metadata of the next requests.
    pub metadata: MetadataMap,
}

impl RepeatedCall {
    /// Encode the request. `path` is the method, such as `/package.Service/Method`.
    pub fn new(channel: Channel, path: &'static str, message: &impl Message) -> Self {
        Self {
            grpc: Grpc::new(WholeRequests(channel)),
            path: PathAndQuery::from_static(path),
            body: message.encode_to_vec().into(),
            metadata: MetadataMap::new(),
        }
    }

    /// Send the request once. An error is one word, the name of the gRPC code.
    pub async fn call<A: Message + Default + 'static>(&mut self) -> Result<A, String> {
        let mut request = Request::new(self.body.clone());
        request.metadata_mut().clone_from(&self.metadata);
        self.grpc
            .ready()
            .await
            .map_err(|_| "Unavailable".to_owned())?;
        let codec = EncodedRequestCodec(PhantomData);
        let response = self.grpc.unary(request, self.path.clone(), codec).await;
        response
            .map(tonic::Response::into_inner)
            .map_err(|status| format!("{:?}", status.code()))
    }
}

struct EncodedRequestCodec<A>(PhantomData<fn() -> A>);

impl<A: Message + Default + 'static> Codec for EncodedRequestCodec<A> {
    type Encode = Bytes;
    type Decode = A;
    type Encoder = BytesEncoder;
    type Decoder = <MessageCodec<A, A> as Codec>::Decoder;

    fn encoder(&mut self) -> BytesEncoder {
        BytesEncoder
    }

    fn decoder(&mut self) -> Self::Decoder {
        MessageCodec::<A, A>::default().decoder()
    }
}

struct BytesEncoder;

impl Encoder for BytesEncoder {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_get_equal_numbers_of_connections() {
        assert_eq!(default_count(3, 1), 1);
        assert_eq!(default_count(3, 64), 3);
        assert_eq!(default_count(3, 97), 6);
        assert_eq!(default_count(3, 256), 9);
        assert_eq!(default_count(1, 64), 2);
    }
}
