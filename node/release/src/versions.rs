//! Compares the release numbers of versions with PEP 440 specifiers. Suffixes such as `rc1` are ignored.

/// Whether the version satisfies all of the comma-separated specifiers.
pub(crate) fn satisfies(version: &str, specifiers: &str) -> bool {
    specifiers.split(',').map(str::trim).all(|specifier| {
        let bound = specifier.trim_start_matches(['<', '>', '=', '!', '~', '^']);
        let operator = &specifier[..specifier.len() - bound.len()];
        let (mut have, mut want) = (numbers(version), numbers(bound.trim()));
        let (given, length) = (want.len(), have.len().max(want.len()));
        have.resize(length, 0);
        want.resize(length, 0);
        let shares = |count: usize| have[..count] == want[..count];
        let is_equal = shares(if bound.ends_with('*') { given } else { length });
        match operator {
            "==" | "===" => is_equal,
            "!=" => !is_equal,
            ">=" => have >= want,
            "<=" => have <= want,
            ">" => have > want,
            "<" => have < want,
            "~=" => have >= want && shares(given.saturating_sub(1)),
            // Poetry's ranges.
            "^" => have >= want && shares(given.min(1)),
            "~" => have >= want && shares(given.min(2)),
            _ => true,
        }
    })
}

fn numbers(version: &str) -> Vec<u64> {
    let mut parts = version.split(|it: char| !it.is_ascii_digit() && it != '.');
    let numbers = parts.next().unwrap_or_default().split('.');
    numbers.map_while(|number| number.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        for specifiers in [
            "",
            "<8, >=3.9",
            "~=3.9",
            "==3.11.*",
            "> 3.11",
            "!=3.11",
            "^3.9",
            "~3.11",
        ] {
            assert!(satisfies("3.11.7+cpu", specifiers), "{specifiers}");
        }
        for specifiers in [
            ">=3.9,<3.11",
            "~=3.9.0",
            "!=3.*",
            "==3.11",
            "<=3.11",
            "^3.12",
            "~3.10",
        ] {
            assert!(!satisfies("3.11.7", specifiers), "{specifiers}");
        }
    }
}
