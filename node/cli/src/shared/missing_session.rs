//! Says where to find what a deleted session held.

use snakepit_client::{Client, ClientError};
use snakepit_evidence::removal;
use snakepit_machine::wording::MissingObject;

use crate::{Error, Result};

/// Explain the error of a request that inspects a session. An expired session keeps the node's hint.
pub(crate) async fn explain<T>(
    client: &Client,
    result: Result<T, ClientError>,
    id: &str,
) -> Result<T> {
    match result {
        Err(error) if error.missing() == Some(MissingObject::Session) => {
            let remark = removal::remark(&removal::of_cluster(client).await);
            let when = remark.map_or("if it was deleted".to_owned(), |remark| {
                format!("{remark}; if it was deleted later")
            });
            Err(Error::from(error).hint(format!(
                "{when}, `snakepit log replay -s {id}` still shows its history, and `snakepit job show NAME@{id}` its jobs"
            )))
        }
        result => Ok(result?),
    }
}
