//! The number and the duration of requests, for each call and status code.

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::Duration;

use metrics::{Counter, Histogram, counter, histogram};
use tonic::Code;

/// The metrics by call and status code.
type Metrics = HashMap<(&'static str, i32), (Counter, Histogram)>;

thread_local! {
    /// The metrics are cached because finding them by name takes longer than counting.
    static REQUESTS: RefCell<Metrics> = RefCell::default();
}

/// Record a request and its duration.
pub(crate) fn count(call: &'static str, duration: Duration, code: Code) {
    REQUESTS.with_borrow_mut(|cache| {
        let (requests, seconds) = cache.entry((call, code as i32)).or_insert_with(|| {
            (
                counter!("snakepit_requests_total", "call" => call, "code" => name(code)),
                histogram!("snakepit_request_seconds", "call" => call),
            )
        });
        requests.increment(1);
        seconds.record(duration);
    });
}

/// The name of a code in snake case, for example `invalid_argument`.
fn name(code: Code) -> String {
    let mut name = String::new();
    for letter in format!("{code:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}
