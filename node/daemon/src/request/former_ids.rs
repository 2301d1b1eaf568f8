//! Finds the id under which an earlier attempt of a request was stored.
//!
//! New requests are always stored under today's form of their id. But ids and digests are part of events, so a log keeps
//! these former forms, and a retry that missed one would run twice or be rejected:
//!
//! | Stored data | Former form |
//! |---|---|
//! | The digest of a named job | A *text digest*, which hashes the JSON as it was sent, with or without the dtypes of arrays |
//! | The name of a job that runs a call with a request id | Derived from a text digest, or from one that includes the descriptions of types |
//! | The answer to an HTTP write with an `Idempotency-Key` | Its request id has a text digest |
//! | The start of a call with an idempotency key | The key isn't scoped to its principal, and the arguments have a text digest |

use crate::failure::Failure;

/// Returns the first of the `former` ids that is stored, and otherwise the `current` one.
pub(crate) async fn stored_or_current<Id, Found>(
    current: Id,
    former: impl IntoIterator<Item = Id>,
    is_stored: impl Fn(Id) -> Found,
) -> Result<Id, Failure>
where
    Id: Clone + PartialEq,
    Found: Future<Output = Result<bool, Failure>>,
{
    for id in former {
        if id != current && is_stored(id.clone()).await? {
            return Ok(id);
        }
    }
    Ok(current)
}
