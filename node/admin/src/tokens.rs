//! Creates tokens, and the connection strings that contain them.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest as _, Sha256};
use snakepit_client::{Client, PutUserRequest};
use snakepit_report::{Result, failed};

/// Give a user a new token. Returns the connection string, and when the token ends. Only the hash of the token leaves this
/// process.
pub async fn new_access(
    client: &Client,
    mut request: PutUserRequest,
    lifetime_ms: u64,
) -> Result<(String, u64)> {
    let rest = nodes_and_key(client).await?;
    let token = new_token(&request.name);
    request.token_hash = Sha256::digest(&token).to_vec().into();
    request.lifetime_ms = lifetime_ms;
    let expires_ms = client.put_user(request).await?.value;
    Ok((format!("snakepit://{token}@{rest}"), expires_ms))
}

/// The part of a connection string after the token.
async fn nodes_and_key(client: &Client) -> Result<String> {
    let key = client.list_users().await?.public_key;
    if key.is_empty() {
        return Err(failed!(
            "this cluster has no node key, so connections from other machines are not secure; hint: create a key with `snakepit cluster keygen node.key`, copy the file to all nodes, and set node.key on each"
        ));
    }
    let members = client.status().await?.members;
    let addresses: Vec<_> = members
        .iter()
        .map(|member| member.client_address.as_str())
        .collect();
    Ok(format!("{}/?key={key}", addresses.join(",")))
}

/// A token with 32 random bytes. It names its user, so that people can tell tokens apart.
fn new_token(name: &str) -> String {
    let secret: [u8; 32] = rand::random();
    format!("sp_{name}_{}", URL_SAFE_NO_PAD.encode(secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_name_their_user_and_differ() {
        let tokens = [new_token("ann"), new_token("ann")];
        assert_ne!(tokens[0], tokens[1]);
        for token in tokens {
            let secret = token.strip_prefix("sp_ann_").unwrap();
            assert_eq!(URL_SAFE_NO_PAD.decode(secret).unwrap().len(), 32);
        }
    }
}
