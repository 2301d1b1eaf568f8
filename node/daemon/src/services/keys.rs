//! The peer service through which nodes exchange the encryption keys of data subjects.

use snakepit_keys::{Key, KeyId};
use snakepit_proto::peer::*;

use super::serve::service;
use crate::failure::Failure;
use crate::services::{Reply, Scope};
use crate::tasks;

service! {
    impl keys_server::Keys {}
    always "PutKey" put_key(PutKeyRequest) -> PutKeyResponse = put_key;
    always "GetKeys" get_keys(GetKeysRequest) -> GetKeysResponse = get_keys;
    always "DropKey" drop_key(DropKeyRequest) -> DropKeyResponse = drop_key;
}

async fn put_key(scope: Scope, request: PutKeyRequest) -> Reply<PutKeyResponse> {
    let key = Key::from_bytes(&request.key)
        .ok_or_else(|| Failure::Invalid("the key must have 32 bytes".into()))?;
    let keys = scope.node.replica.keys.clone();
    let stored = tasks::spawn_blocking(move || keys.put(key)).await;
    let stored = stored.map_err(std::io::Error::other).flatten();
    stored.map_err(|error| Failure::Refused(format!("the key cannot be stored: {error}")))?;
    Ok((0, PutKeyResponse {}))
}

async fn get_keys(scope: Scope, request: GetKeysRequest) -> Reply<GetKeysResponse> {
    let mut keys = Vec::new();
    for id in &request.key_ids {
        let key = scope.node.replica.keys.get(&parse_id(id)?);
        keys.extend(key.map(|key| bytes::Bytes::copy_from_slice(key.bytes())));
    }
    Ok((0, GetKeysResponse { keys }))
}

async fn drop_key(scope: Scope, request: DropKeyRequest) -> Reply<DropKeyResponse> {
    let id = parse_id(&request.key_id)?;
    // A request alone can't destroy a key: the log must show that its subject was erased.
    scope.node.subjects.destroy_erased_keys().await?;
    let gone = scope.node.replica.keys.get(&id).is_none();
    Ok((0, DropKeyResponse { gone }))
}

fn parse_id(text: &str) -> Result<KeyId, Failure> {
    text.parse().map_err(Failure::Invalid)
}
