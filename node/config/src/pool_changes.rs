//! Prepares the definition that a client sends for a pool. Definitions that are already stored never pass through here, so
//! these rules don't change what they mean.

use serde_json::{Map, Value as Json};
use snakepit_machine::json;
use snakepit_proto::pool_defaults;

type Definition = Map<String, Json>;

/// The definition with the defaults of new pools. `stored` is the one that it replaces. A pool that was created without
/// these defaults doesn't get them later.
///
/// # Errors
///
/// The definition introduces a setting that would have no effect.
pub fn prepare_definition(definition: &str, stored: Option<&str>) -> Result<String, String> {
    // `parse_pool` explains what is wrong with other texts.
    let Some(mut definition) = read(definition) else {
        return Ok(definition.to_owned());
    };
    let stored = stored.and_then(read);
    check_cancel_yield(&definition, stored.as_ref())?;
    if stored.is_none_or(|stored| has_defaults(&stored)) {
        pool_defaults::add(&mut definition);
    }
    Ok(Json::Object(definition).to_string())
}

/// Checks that `cancel_grace_ms` doesn't override `cancel_yield_ms`, unless it already does in the `stored` definition.
///
/// # Errors
///
/// It does.
pub fn check_cancel_yield(
    definition: &Definition,
    stored: Option<&Definition>,
) -> Result<(), String> {
    let ignored_value = |definition: &Definition| {
        let grace = definition.get("cancel_grace_ms")?;
        let value = definition.get("cancel_yield_ms");
        value.filter(|value| *value != grace).cloned()
    };
    match ignored_value(definition) {
        Some(value) if stored.and_then(ignored_value).as_ref() != Some(&value) => Err(
            "cancel_yield_ms has no effect, because the pool has cancel_grace_ms; hint: set only cancel_grace_ms, which also applies to streams"
                .into(),
        ),
        _ => Ok(()),
    }
}

fn read(text: &str) -> Option<Definition> {
    serde_json::from_value(json::read(text).ok()?).ok()
}

fn has_defaults(definition: &Definition) -> bool {
    let mut completed = definition.clone();
    pool_defaults::add(&mut completed);
    completed == *definition
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse_pool;

    const BARE: &str = r#"{"adapter":"a"}"#;

    #[test]
    fn a_new_pool_gets_the_defaults_and_keeps_them() {
        let stored = prepare_definition(BARE, None).unwrap();
        let pool = parse_pool("p", &stored).unwrap();
        assert!(pool.typed_results && pool.slots == 1 && !pool.env_file_expand);
        let timeouts: (u64, u64) = (pool.cancel_grace_ms.into(), pool.drain_timeout_ms.into());
        assert_eq!(timeouts, (30_000, 300_000));
        assert_eq!(prepare_definition(BARE, Some(&stored)).unwrap(), stored);
        let untyped = prepare_definition(r#"{"adapter":"a","typed_results":false}"#, None).unwrap();
        assert!(!parse_pool("p", &untyped).unwrap().typed_results);
    }

    #[test]
    fn stored_pools_and_fleets_get_nothing() {
        for definition in [BARE, r#"{"adapter":"a","typed_results":true}"#] {
            assert_eq!(prepare_definition(BARE, Some(definition)).unwrap(), BARE);
        }
        let fleet = r#"{"served_by":"ann"}"#;
        assert_eq!(prepare_definition(fleet, None).unwrap(), fleet);
    }

    #[test]
    fn cancel_yield_applies_or_is_refused() {
        let alone = prepare_definition(r#"{"cancel_yield_ms":9}"#, None).unwrap();
        assert!(!alone.contains("cancel_grace_ms"), "{alone}");
        let both = r#"{"cancel_grace_ms":7,"cancel_yield_ms":9}"#;
        assert!(prepare_definition(both, None).is_err());
        assert!(prepare_definition(both, Some(&alone)).is_err());
        assert!(prepare_definition(both, Some(both)).is_ok());
        assert!(prepare_definition(&both.replace('7', "9"), None).is_ok());
    }
}
