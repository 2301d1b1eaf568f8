//! Decides whether two pools run the same code, so that either may get the calls of a tool that both have.

use snakepit_proto::HASH_SEED_VARIABLE;

use crate::kind::PoolKind;
use crate::settings::PoolSettings;

/// Where a pool's code comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CodeSource {
    /// The pool's name.
    pub pool: String,
    /// Its adapter. Empty if its node doesn't report one.
    pub adapter: String,
    /// Whether the pool has its own copy of the code, as projects, fleets and offers do.
    pub is_project: bool,
}

impl CodeSource {
    /// The source of a pool on this node.
    pub fn of(settings: &PoolSettings, kind: PoolKind) -> Self {
        Self {
            pool: settings.name.clone(),
            adapter: settings.adapter.clone(),
            // Every project gets a hash seed, whether it is deployed or runs from its directory.
            is_project: kind.is_external() || settings.env.contains_key(HASH_SEED_VARIABLE),
        }
    }

    /// Whether these are two pools with different projects or adapters.
    pub fn differs_from(&self, other: &Self) -> bool {
        let are_known = !self.adapter.is_empty() && !other.adapter.is_empty();
        self.pool != other.pool
            && ((self.is_project && other.is_project)
                || (are_known && self.adapter != other.adapter))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_projects_and_other_adapters_differ() {
        let source = |pool: &str, adapter: &str, is_project| CodeSource {
            pool: pool.into(),
            adapter: adapter.into(),
            is_project,
        };
        for (one, other, expected) in [
            (source("a", "m", false), source("b", "n", false), true),
            (source("a", "m", true), source("b", "m", true), true),
            (source("a", "", true), source("b", "", true), true),
            (source("a", "m", false), source("b", "m", false), false),
            (source("a", "m", true), source("b", "m", false), false),
            (source("a", "m", true), source("a", "n", true), false),
            (source("a", "m", true), source("b", "", false), false),
        ] {
            assert_eq!(one.differs_from(&other), expected, "{one:?} {other:?}");
            assert_eq!(other.differs_from(&one), expected, "{one:?} {other:?}");
        }
    }
}
