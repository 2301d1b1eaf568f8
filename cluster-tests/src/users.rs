//! Users of an encrypted cluster.

use tonic::Request;

use crate::Cluster;
use crate::raw::with_metadata;

impl Cluster {
    /// Run `snakepit user add` or `renew` with these words, and return the token.
    ///
    /// # Panics
    ///
    /// If the output has no connection string with a token.
    pub fn token(&self, words: &str) -> String {
        let words: Vec<_> = ["user"].into_iter().chain(words.split(' ')).collect();
        let (output, _) = self.succeed(&words);
        let string = output["connection_string"].as_str().unwrap_or_default();
        let rest = string.strip_prefix("snakepit://");
        let token = rest.and_then(|rest| rest.split_once('@'));
        token.expect("there is a token").0.to_owned()
    }
}

/// A request with the token of a user.
pub fn with_token<T>(message: T, token: &str) -> Request<T> {
    with_metadata(message, &[("authorization", &format!("Bearer {token}"))])
}
