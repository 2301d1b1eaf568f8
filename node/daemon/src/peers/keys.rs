//! Stores, reads and deletes the keys of subjects on other nodes.

use std::time::Duration;

use snakepit_keys::KeyId;
use snakepit_proto::peer::{DropKeyRequest, GetKeyRequest, GetKeysRequest, PutKeyRequest};
use tonic::{Code, Status};

use super::Peers;

/// Maximum number of keys that are read with one request.
pub(crate) const KEYS_PER_REQUEST_MAX: usize = 256;
/// Maximum wait for the response to a request about a key.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of requests to delete a key on a node, and the pause between two of them.
const DROP_ATTEMPTS_MAX: u32 = 20;
const DROP_RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl Peers {
    /// Stores the key of a subject on another node.
    pub async fn put_key(&self, node: u64, key: &[u8]) -> Result<(), Status> {
        let request = PutKeyRequest {
            key: bytes::Bytes::copy_from_slice(key),
        };
        let mut client = self.keys_client(node)?;
        with_timeout(client.put_key(request)).await.map(drop)
    }

    /// Reads those of these keys from another node that it has.
    pub async fn get_keys(&self, node: u64, ids: &[KeyId]) -> Result<Vec<bytes::Bytes>, Status> {
        let key_ids: Vec<_> = ids.iter().map(ToString::to_string).collect();
        let mut client = self.keys_client(node)?;
        let request = GetKeysRequest {
            key_ids: key_ids.clone(),
        };
        match with_timeout(client.get_keys(request)).await {
            // Earlier releases give one key at a time.
            Err(status) if status.code() == Code::Unimplemented => {}
            result => return Ok(result?.keys),
        }
        let mut keys = Vec::new();
        for key_id in key_ids {
            keys.push(
                with_timeout(client.get_key(GetKeyRequest { key_id }))
                    .await?
                    .key,
            );
        }
        Ok(keys)
    }

    /// Deletes the key of an erased subject on another node. Returns whether that node confirms that the key is gone.
    pub async fn drop_key(&self, node: u64, key_id: &KeyId) -> bool {
        let Ok(mut client) = self.keys_client(node) else {
            return false;
        };
        for _ in 0..DROP_ATTEMPTS_MAX {
            let request = DropKeyRequest {
                key_id: key_id.to_string(),
            };
            match with_timeout(client.drop_key(request)).await {
                Ok(response) if response.gone => return true,
                // The node has not applied the erasure from the log yet.
                Ok(_) => tokio::time::sleep(DROP_RETRY_INTERVAL).await,
                Err(_) => return false,
            }
        }
        false
    }
}

async fn with_timeout<T>(
    response: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    tokio::time::timeout(RESPONSE_TIMEOUT, response)
        .await
        .map_err(|_| Status::deadline_exceeded("the node does not answer"))?
        .map(tonic::Response::into_inner)
}
