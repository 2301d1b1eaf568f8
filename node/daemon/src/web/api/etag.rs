//! The tag of a version. It also names the creation of its variable, because the versions of a new one begin at 1 again.

use snakepit_machine::{variable_id, variable_number};
use snakepit_proto::session::Seen;
use snakepit_storage::StateStore;

use super::Result;
use super::problem::Problem;

/// Makes and reads the tags of one history. After a restore, the same position and version can have another value. So
/// positions are shifted by the log index at which the history begins, which is random.
#[derive(Clone, Copy)]
pub(super) struct Tags(u64);

impl Tags {
    pub(super) fn of(state: &StateStore) -> Self {
        let history = state.history().ok().flatten();
        let restore = history.and_then(|history| history.beginnings.get(1..)?.last());
        Self(restore.map_or(0, |first| first.index))
    }

    pub(super) fn etag(self, variable_id: &str, version: i32) -> String {
        let number = variable_number(variable_id).unwrap_or(0);
        format!("\"{}.{version}\"", number.wrapping_add(self.0))
    }

    /// The condition that a variable has this tag, or without one, that it does not exist.
    pub(super) fn seen(self, name: &str, tag: Option<&str>) -> Result<Seen> {
        let mut seen = Seen {
            name: name.to_owned(),
            ..Seen::default()
        };
        if let Some(tag) = tag {
            let parts = bare(tag).split_once('.');
            let parts =
                parts.and_then(|(number, version)| number.parse().ok().zip(version.parse().ok()));
            let Some((number, version @ 1..)) = parts else {
                return Err(Problem::invalid(format!(
                    "{tag} is not a valid variable ETag; hint: send the `etag` of one version, such as \"17.3\""
                )));
            };
            (seen.variable_id, seen.version) = (
                variable_id(name, u64::wrapping_sub(number, self.0)),
                version,
            );
        }
        Ok(seen)
    }
}

/// Proxies that compress add `W/` or a suffix such as `-gzip`, and shells remove quotes.
fn bare(tag: &str) -> &str {
    let tag = tag.trim().trim_start_matches("W/").trim_matches('"');
    tag.split_once('-').map_or(tag, |(tag, _)| tag)
}

/// Whether a list of tags has this one.
pub(super) fn is_among(etag: &str, list: &str) -> bool {
    list == "*" || list.split(',').any(|tag| bare(tag) == bare(etag))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::random_tests::seeded(128))]

        #[test]
        fn a_tag_names_its_version(name in "[a_1./]{1,6}", number: u64, version in 1..=i32::MAX) {
            let (id, tags) = (variable_id(&name, number), Tags(1 << 62));
            let seen = tags.seen(&name, Some(&format!("W/{}", tags.etag(&id, version)))).unwrap();
            prop_assert_eq!((seen.variable_id, seen.version), (id, version));
        }
    }
}
