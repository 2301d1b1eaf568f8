//! Labels of nodes, which decide where a pool runs. `docs/operations/pools.md` describes them.

use std::collections::BTreeMap;

/// Maximum number of labels of a node.
const LABELS_MAX: usize = 64;
/// Maximum length of a key, in bytes.
const KEY_BYTES_MAX: usize = 64;
/// Maximum length of a value, in bytes.
const VALUE_BYTES_MAX: usize = 256;

/// The requirements of a placement that the labels of a node do not meet, each as `key=wanted`. Empty if the
/// node matches. In a placement, `*` matches any value and `>=N` any number from N on.
pub fn missing(
    labels: &BTreeMap<String, String>,
    placement: &BTreeMap<String, String>,
) -> Vec<String> {
    let lacks = placement.iter().filter(|(key, wanted)| {
        let found = labels.get(*key);
        !found.is_some_and(|found| value_matches(found, wanted))
    });
    lacks
        .map(|(key, wanted)| format!("{key}={wanted}"))
        .collect()
}

fn value_matches(found: &str, wanted: &str) -> bool {
    match wanted.strip_prefix(">=") {
        Some(least) => number(found)
            .zip(number(least))
            .is_some_and(|(found, least)| found >= least),
        None => wanted == "*" || found == wanted,
    }
}

fn number(text: &str) -> Option<f64> {
    let number: f64 = text.trim().parse().ok()?;
    number.is_finite().then_some(number)
}

/// All problems of a node's or pool's labels. `field` is their name in the settings.
pub fn label_problems(field: &str, labels: &BTreeMap<String, String>) -> Vec<String> {
    let mut problems = Vec::new();
    if labels.len() > LABELS_MAX {
        problems.push(format!(
            "{field}: has {} entries; use {LABELS_MAX} at most",
            labels.len()
        ));
    }
    let is_key_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"_./-".contains(&byte);
    for (key, value) in labels {
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) || !key.bytes().all(is_key_byte) {
            problems.push(format!(
                "{field}: {key:?} is not a valid name; use 1 to {KEY_BYTES_MAX} letters, digits and _ . / -"
            ));
        }
        if value.len() > VALUE_BYTES_MAX || value.contains(char::is_control) {
            problems.push(format!(
                "{field}.{key}: {value:?} is not a valid value; use at most {VALUE_BYTES_MAX} bytes without control characters"
            ));
        }
    }
    problems
}

/// All problems of a pool's placement.
pub(crate) fn placement_problems(placement: &BTreeMap<String, String>) -> Vec<String> {
    let mut problems = label_problems("placement", placement);
    for (key, wanted) in placement {
        if wanted
            .strip_prefix(">=")
            .is_some_and(|least| number(least).is_none())
        {
            problems.push(format!(
                "placement.{key}: {wanted:?} has no number after >=; use it like \">=16\""
            ));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let owned = pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        owned.collect()
    }

    #[test]
    fn placements_choose_nodes() {
        let labels = map(&[("gpu", "a100"), ("memory.gib", "64"), ("zone", "")]);
        let chosen = |pairs: &[(&str, &str)]| missing(&labels, &map(pairs)).is_empty();
        assert!(chosen(&[]));
        assert!(chosen(&[
            ("gpu", "a100"),
            ("memory.gib", ">=64"),
            ("zone", "*")
        ]));
        assert!(chosen(&[("memory.gib", ">=63.5")]));
        assert!(chosen(&[("zone", "")]));
        assert!(!chosen(&[("gpu", "A100")]));
        assert!(!chosen(&[("gpu", "a100"), ("memory.gib", ">=65")]));
        assert!(!chosen(&[("rack", "*")]));
        assert!(!chosen(&[("gpu", ">=1")]));
        assert!(!chosen(&[("memory.gib", ">=much")]));
        let wanted = map(&[("gpu", "a100"), ("memory.gib", ">=65"), ("rack", "*")]);
        assert_eq!(missing(&labels, &wanted), ["memory.gib=>=65", "rack=*"]);
    }

    #[test]
    fn keys_and_values_have_limits() {
        let problems = |key: &str, value: &str| label_problems("labels", &map(&[(key, value)]));
        for good in ["a", "cpu.arch", "example.com/rack-1_b", &"k".repeat(64)] {
            assert!(problems(good, "").is_empty(), "{good}");
        }
        for bad in ["", "a b", "é", "a=b", &"k".repeat(65)] {
            assert_eq!(problems(bad, "").len(), 1, "{bad}");
        }
        assert!(problems("a", &"v".repeat(256)).is_empty());
        assert_eq!(problems("a", "a\nb").len(), 1);
        assert_eq!(problems("a", &"v".repeat(257)).len(), 1);
        let too_many = (0..65).map(|number| (format!("k{number}"), String::new()));
        assert_eq!(
            label_problems("labels", &too_many.collect()),
            ["labels: has 65 entries; use 64 at most"]
        );
        let placement = |wanted: &str| placement_problems(&map(&[("a", wanted)]));
        assert!(placement(">=2").is_empty() && placement("*").is_empty());
        assert_eq!(placement(">=").len(), 1);
        assert_eq!(placement(">=nan").len(), 1);
    }
}
