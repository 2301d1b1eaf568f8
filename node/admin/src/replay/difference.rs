//! The differences between two results of a call.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::Value as Json;

/// Maximum number of differences to report.
pub const DIFFERENCES_MAX: usize = 100;

/// A difference between two results.
#[derive(Debug, PartialEq, Serialize)]
pub struct Difference {
    /// JSON pointer.
    pub path: String,
    /// The recorded value; `None` if nothing was there.
    pub recorded: Option<Json>,
    /// The same for the replay.
    pub replayed: Option<Json>,
}

impl Difference {
    /// The first differences between two results.
    pub fn between(recorded: &Json, replayed: &Json) -> Vec<Self> {
        let mut differences = Vec::new();
        compare("", Some(recorded), Some(replayed), &mut differences);
        differences
    }
}

/// Add the differences between two values, up to [`DIFFERENCES_MAX`]. `path` is the JSON pointer of the values.
fn compare(
    path: &str,
    recorded: Option<&Json>,
    replayed: Option<&Json>,
    differences: &mut Vec<Difference>,
) {
    if recorded == replayed || differences.len() == DIFFERENCES_MAX {
        return;
    }
    match (recorded, replayed) {
        (Some(Json::Object(before)), Some(Json::Object(now))) => {
            for key in before.keys().chain(now.keys()).collect::<BTreeSet<_>>() {
                let path = format!("{path}/{}", key.replace('~', "~0").replace('/', "~1"));
                compare(&path, before.get(key), now.get(key), differences);
            }
        }
        (Some(Json::Array(before)), Some(Json::Array(now))) => {
            for index in 0..before.len().max(now.len()) {
                let path = format!("{path}/{index}");
                compare(&path, before.get(index), now.get(index), differences);
            }
        }
        _ => differences.push(Difference {
            path: path.to_owned(),
            recorded: recorded.cloned(),
            replayed: replayed.cloned(),
        }),
    }
}
