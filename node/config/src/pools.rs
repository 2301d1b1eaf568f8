//! Parses the JSON definitions of the pools that are stored in the cluster.

use snakepit_machine::json;
use snakepit_pool::PoolSettings;
use snakepit_proto::pool_defaults;

use crate::paths::expand_home_in_pool;

/// The settings of workers that a node starts. A fleet's containers decide these themselves.
const NOT_FOR_FLEETS: [&str; 17] = [
    "adapter",
    "command",
    "concurrency",
    "credits_per_slot",
    "cwd",
    "env",
    "env_file",
    "env_file_expand",
    "instance",
    "placement",
    "preload",
    "python",
    "size",
    "slots",
    "start",
    "typed_results",
    "venv",
];

/// Parses and validates a pool's definition.
pub fn parse_pool(name: &str, definition: &str) -> Result<PoolSettings, String> {
    let value = json::read(definition).map_err(|error| {
        format!("the definition is not JSON: {error}; hint: send a JSON object")
    })?;
    let serde_json::Value::Object(mut fields) = value else {
        return Err("the definition is not a JSON object; hint: send an object that maps setting names to values".into());
    };
    if let Some(given_name) = fields.insert("name".into(), name.into())
        && given_name != *name
    {
        return Err(format!(
            "the definition names pool {given_name}, not {name}; hint: omit the name"
        ));
    }
    if fields.get("served_by").is_some_and(|user| user != "") {
        let mut unused = NOT_FOR_FLEETS.to_vec();
        unused.retain(|name| fields.contains_key(*name));
        if !unused.is_empty() {
            return Err(format!(
                "with served_by, nodes start no workers, so the pool can't set {}; hint: its containers take such settings \
                 from their pyproject.toml, which must not have served_by; see docs/guides/capacity.md",
                unused.join(", ")
            ));
        }
        // Stored definitions of fleets omit these timeouts.
        for (name, value) in pool_defaults::all() {
            if !NOT_FOR_FLEETS.contains(&name) {
                fields.entry(name).or_insert(value);
            }
        }
    }
    let has_concurrency = fields.contains_key("concurrency");
    let mut pool: PoolSettings =
        serde_json::from_value(fields.clone().into()).map_err(|error| {
            format!(
                "{}; hint: see docs/reference/settings.md",
                field_errors(fields, &error)
            )
        })?;
    if !has_concurrency {
        pool.infer_concurrency();
    }
    let problems = pool.validate();
    if problems.is_empty() {
        expand_home_in_pool(&mut pool);
        Ok(pool)
    } else {
        Err(problems.join("; "))
    }
}

/// Reports each invalid field by name, which serde's error for the whole definition doesn't do.
fn field_errors(
    fields: serde_json::Map<String, serde_json::Value>,
    error: &serde_json::Error,
) -> String {
    let mut problems = Vec::new();
    for (field, value) in fields {
        match value {
            serde_json::Value::Object(schedules) if field == "schedules" => {
                problems.extend(
                    schedules
                        .iter()
                        .filter_map(|(name, entry)| schedule_error(name, entry)),
                );
            }
            value => problems.extend(field_error(&field, value).map(|it| format!("{field}: {it}"))),
        }
    }
    if problems.is_empty() {
        error.to_string()
    } else {
        problems.join("; ")
    }
}

fn field_error(field: &str, value: serde_json::Value) -> Option<serde_json::Error> {
    let single = serde_json::Map::from_iter([(field.to_owned(), value)]);
    serde_json::from_value::<PoolSettings>(single.into()).err()
}

fn schedule_error(name: &str, entry: &serde_json::Value) -> Option<String> {
    let error = field_error("schedules", serde_json::json!({ name: entry }))?;
    let zone_keys = ["timezone", "time_zone", "tz", "zone"];
    let advice = if zone_keys.iter().any(|key| entry.get(*key).is_some()) {
        "; the time zone goes at the end of `cron`"
    } else if !entry.is_object() && field_error(name, entry.clone()).is_none() {
        "; this is a setting of the pool, so move it above the table of schedules"
    } else {
        ""
    };
    Some(format!("schedules.{name}: {error}{advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_of_a_schedule_has_its_name() {
        for (entry, start, advice) in [
            (r#""a": {"tool": "t"}"#, "schedules.a: ", "`cron`"),
            (
                r#""a": {"tool": "t", "cron": "@daily", "timezone": "UTC"}"#,
                "schedules.a: ",
                "at the end of `cron`",
            ),
            (r#""size": 2"#, "schedules.size: ", "move it above"),
        ] {
            let definition = format!(r#"{{"adapter": "a", "schedules": {{{entry}}}}}"#);
            let error = parse_pool("p", &definition).unwrap_err();
            assert!(
                error.starts_with(start) && error.contains(advice),
                "{error}"
            );
        }
    }

    #[test]
    fn definitions_are_checked() {
        assert!(parse_pool("p", "[]").unwrap_err().contains("hint"));
        assert!(
            parse_pool("p", r#"{"adapter": "a", "sizes": 1}"#)
                .unwrap_err()
                .contains("sizes")
        );
        assert!(
            parse_pool("p", r#"{"name": "q", "adapter": "a"}"#)
                .unwrap_err()
                .contains("q")
        );
        assert!(parse_pool("p", r#"{"adapter": "a", "queue_max": -1}"#).is_err());
        let unknown = parse_pool("p", r#"{"adapter": "a", "journal": "all"}"#).unwrap_err();
        assert!(unknown.starts_with("journal: "), "{unknown}");
        assert_eq!(parse_pool("p", r#"{"adapter": "a"}"#).unwrap().name, "p");
    }
}
