//! The filters that select by a request's sender: its user, and its idempotency key.

use snakepit_machine::{CallRecord, Event, Payload, glob};
use snakepit_proto::cluster::EventFilter;

use crate::idempotency::has_key;

/// Whether a principal is `user` or `user/…`. An empty `user` matches all.
pub fn is_user(user: &str, principal: &str) -> bool {
    let rest = principal.strip_prefix(user);
    user.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Whether an event has the user and the idempotency key of a filter. In a batch, one call must match the whole filter.
pub fn event_passes(session: &str, filter: &EventFilter, event: &Event) -> bool {
    let has_user = match &event.payload {
        Payload::CallsRecorded(batch) => {
            let matches = |call| call_passes(session, filter, &event.cause.request_id, call);
            batch.calls.iter().any(matches)
        }
        _ => is_user(&filter.user, &event.principal.name),
    };
    has_user && (filter.idempotency_key.is_empty() || has_key(event, &filter.idempotency_key))
}

/// Whether one call of a batch matches. `request_id` is that of the batch's event.
pub fn call_passes(
    session: &str,
    filter: &EventFilter,
    request_id: &str,
    call: &CallRecord,
) -> bool {
    let is = |wanted: &str, found: &str| wanted.is_empty() || wanted == found;
    is(session, &call.session_id)
        && is_user(&filter.user, &call.principal)
        && (filter.principal.is_empty() || glob::matches(&filter.principal, &call.principal))
        && is(&filter.tool, &call.tool)
        && is(&filter.worker, &call.worker)
        && is(&filter.code, &call.code)
        && is(&filter.call_id, &call.call_id)
        && (is(&filter.request_id, &call.request_id) || filter.request_id == request_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_has_its_own_name_and_those_below_it() {
        for (user, principal, expected) in [
            ("", "ann", true),
            ("ann", "ann", true),
            ("ann", "ann/support", true),
            ("web/acme", "web/acme/bob", true),
            ("ann", "anna", false),
            ("ann", "web/ann", false),
            ("ann", "", false),
            ("web/acme", "web", false),
            ("web/acme", "web/acme2", false),
            ("a*", "ann", false),
        ] {
            assert_eq!(is_user(user, principal), expected, "{user} {principal}");
        }
    }
}
