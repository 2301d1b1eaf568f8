//! Checks that `docs/reference/settings.md` lists the ranges that a node enforces.

use std::collections::BTreeMap;

use serde_json::json;

use crate::Settings;
use crate::references::PAGE;

/// Parses each setting's default and range from the page's tables.
pub(crate) fn documented() -> BTreeMap<String, (String, String)> {
    let mut rows = BTreeMap::new();
    let page = std::fs::read_to_string(PAGE).unwrap();
    for line in page.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<_> = line.trim_matches('|').split('|').map(str::trim).collect();
        let [key, default, range, effect] = cells[..] else {
            panic!("a row has key, default, range, effect: {line}");
        };
        assert!(!effect.is_empty(), "{line}");
        let row = (default.trim_matches('`').to_owned(), range.to_owned());
        let previous = rows.insert(key.trim_matches('`').to_owned(), row);
        assert!(previous.is_none(), "duplicate row: {line}");
    }
    rows
}

/// Whether validation rejects a number as out of range.
fn is_out_of_range(key: &str, number: u64) -> bool {
    let (section, name) = key.split_once('.').unwrap();
    let (settings, field) = match section {
        "member" | "pool" => (
            json!({section: [{name: number}]}),
            format!("{section}[0].{name}"),
        ),
        _ => (json!({section: {name: number}}), key.to_owned()),
    };
    let settings: Settings = serde_json::from_value(settings).unwrap();
    let problem = format!("{field}: {number} is out of range; use ");
    let problems = settings.validate();
    problems.iter().any(|text| text.starts_with(&problem))
}

#[test]
fn numbers_have_the_documented_ranges() {
    for (key, (default, range)) in documented() {
        let parse = |number: &str| number.parse::<u64>().ok();
        let bounds = range.split_once(" to ");
        let bounds = bounds.and_then(|(min, max)| Some((parse(min)?, parse(max)?)));
        let Some((min, max)) = bounds else {
            let depends_on_others = range.contains("`pool.");
            assert!(
                parse(&default).is_none() || depends_on_others,
                "range of {key}"
            );
            continue;
        };
        for (number, is_allowed) in [
            (min.checked_sub(1), false),
            (Some(min), true),
            (Some(max), true),
            (max.checked_add(1), false),
        ] {
            if let Some(number) = number {
                assert_eq!(
                    !is_out_of_range(&key, number),
                    is_allowed,
                    "{key} = {number}"
                );
            }
        }
    }
}
