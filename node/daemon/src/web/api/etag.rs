//! ETags for variable versions. An ETag also identifies the variable's creation, because a recreated variable starts
//! again at version 1.

use snakepit_machine::{variable_id, variable_number};
use snakepit_proto::session::Seen as ExpectedVersion;
use snakepit_storage::StateStore;

use super::Result;
use super::problem::Problem;

/// Creates and parses ETags. An ETag consists of the log position at which the variable was created, and its version.
/// After a restore, the same pair can refer to a different value, so the position is offset by the random log index at
/// which the restored history starts.
#[derive(Clone, Copy)]
pub(super) struct EtagCodec(u64);

impl EtagCodec {
    pub(super) fn from_store(state: &StateStore) -> Self {
        let history = state.history().ok().flatten();
        let restore = history.and_then(|history| history.beginnings.get(1..)?.last());
        Self(restore.map_or(0, |first| first.index))
    }

    pub(super) fn etag(self, variable_id: &str, version: i32) -> String {
        let number = variable_number(variable_id).unwrap_or(0);
        format!("\"{}.{version}\"", number.wrapping_add(self.0))
    }

    /// The precondition that a variable has this ETag or, without one, that it doesn't exist.
    pub(super) fn precondition(self, name: &str, tag: Option<&str>) -> Result<ExpectedVersion> {
        let mut expected = ExpectedVersion {
            name: name.to_owned(),
            ..ExpectedVersion::default()
        };
        if let Some(tag) = tag {
            let parts = normalize(tag).split_once('.');
            let parts =
                parts.and_then(|(number, version)| number.parse().ok().zip(version.parse().ok()));
            let Some((number, version @ 1..)) = parts else {
                return Err(Problem::invalid(format!(
                    "{tag} is not a valid variable ETag; hint: send the `etag` of one version, such as \"17.3\""
                )));
            };
            (expected.variable_id, expected.version) = (
                variable_id(name, u64::wrapping_sub(number, self.0)),
                version,
            );
        }
        Ok(expected)
    }
}

/// Strips what intermediaries change: compressing proxies add `W/` or a suffix such as `-gzip`, and shells drop quotes.
fn normalize(tag: &str) -> &str {
    let tag = tag.trim().trim_start_matches("W/").trim_matches('"');
    tag.split_once('-').map_or(tag, |(tag, _)| tag)
}

/// Whether `etag` is in a header's list of ETags.
pub(super) fn matches_any(etag: &str, list: &str) -> bool {
    list == "*" || list.split(',').any(|tag| normalize(tag) == normalize(etag))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::random_tests::seeded(128))]

        #[test]
        fn an_etag_identifies_its_version(name in "[a_1./]{1,6}", number: u64, version in 1..=i32::MAX) {
            let (id, tags) = (variable_id(&name, number), EtagCodec(1 << 62));
            let expected = tags.precondition(&name, Some(&format!("W/{}", tags.etag(&id, version)))).unwrap();
            prop_assert_eq!((expected.variable_id, expected.version), (id, version));
        }
    }
}
