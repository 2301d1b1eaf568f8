//! Compares versions with PEP 440 specifiers, and with Poetry's ranges of Python versions.

use pep440_rs::{Version, VersionSpecifier, VersionSpecifiers};

/// Parses comma-separated specifiers. Like pip, it allows a trailing comma.
pub(crate) fn specifiers(text: &str) -> Option<VersionSpecifiers> {
    let clauses = text.split(',').map(str::trim).filter(|it| !it.is_empty());
    clauses
        .map(|it| it.parse::<VersionSpecifier>().ok())
        .collect()
}

/// Whether the version satisfies all of the specifiers. False if either is invalid.
pub(crate) fn satisfies(version: &str, text: &str) -> bool {
    let parsed = specifiers(text).zip(version.parse::<Version>().ok());
    parsed.is_some_and(|(specifiers, version)| specifiers.contains(&version))
}

/// Whether a range allows any release of a minor Python version, such as 3.11. `None` if the range is invalid.
pub(crate) fn allows_python(range: &str, minor: &str) -> Option<bool> {
    let alternatives = range.split("||").map(|it| specifiers(&from_poetry(it)));
    let alternatives: Vec<_> = alternatives.collect::<Option<_>>()?;
    let mut releases = (0..100).filter_map(|patch| format!("{minor}.{patch}").parse().ok());
    Some(releases.any(|release| alternatives.iter().any(|it| it.contains(&release))))
}

/// Rewrites what only Poetry allows: `*`, `3.11`, `^3.9`, `~3.11`, `>=3.9.*`, and spaces instead of commas.
fn from_poetry(range: &str) -> String {
    let (mut clauses, mut operator) = (Vec::new(), String::new());
    for word in range.split([',', ' ']).filter(|it| *it != "*") {
        let bound = word.trim_start_matches(['<', '>', '=', '!', '~', '^']);
        operator += &word[..word.len() - bound.len()];
        if bound.is_empty() {
            continue;
        }
        let version = bound.trim_end_matches(".*").trim_end_matches(".x");
        let prefix = |count| Vec::from_iter(version.split('.').take(count)).join(".");
        clauses.push(match &*std::mem::take(&mut operator) {
            "" | "=" => format!("=={version}.*"),
            "^" => format!(">={version},=={}.*", prefix(1)),
            "~" => format!(">={version},=={}.*", prefix(2)),
            operator @ ("==" | "!=") => format!("{operator}{bound}"),
            operator => format!("{operator}{version}"),
        });
    }
    clauses.push(operator);
    clauses.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_pep_440() {
        for (version, specifiers, expected) in [
            ("1.0", "", true),
            ("3.11.7", "<8, >= 3.9,", true),
            ("1.60.0rc1", ">=1.60", false),
            ("1.60.0rc1", "==1.60.0", false),
            ("1.60.0rc2", ">=1.60.0-RC.1", true),
            ("1.0.post1", "==1.0", false),
            ("3.11.7", "~=3.9", true),
            ("3.11.7", "~=3.9.0", false),
            ("3.11.7", "==3.11.*", true),
            ("3.11.7", "!=3.*", false),
            ("1!0.1", ">=2024.1", true),
            ("2.1.0+cpu", "==2.1", true),
            ("2.1.0+cpu", "==2.1+cu121", false),
            ("2.1", "===2.1", true),
            ("2.1", "=>1", false),
            ("2.1", "^2", false),
            ("latest", ">=0", false),
        ] {
            assert_eq!(
                satisfies(version, specifiers),
                expected,
                "{version} {specifiers}"
            );
        }
    }

    #[test]
    fn python_ranges_may_use_the_syntax_of_poetry() {
        #[rustfmt::skip]
        let cases: [(_, &[&str]); 3] = [
            (Some(true), &[
                "", "*", ">=3.11.4", "> 3.11", "==3.11.*", "!=3.11", ">=3.11.0rc1", "~=3.9", "^3.9", "~3.11", "3.11",
                "3.11.4", "3.11.*", ">=3.9.*", ">= 3.9 < 3.12", "3.10 || 3.11",
            ]),
            (Some(false), &[">=3.9,<3.11", "~=3.9.0", "!=3.11.*", "^3.12", "~3.10", "3.12", "<3.10 || >=3.12"]),
            (None, &["=>3.9", ">=", ">=three", "3.11+", "~=3"]),
        ];
        for (expected, ranges) in cases {
            for range in ranges {
                assert_eq!(allows_python(range, "3.11"), expected, "{range}");
            }
        }
    }

    proptest::proptest! {
        #[test]
        fn poetry_and_pep_440_agree_on_common_syntax(range in r"((<|<=|>|>=|==|!=|~=) ?3\.1[0-2](\.[01])?, ?){0,3}") {
            proptest::prop_assert_eq!(specifiers(&from_poetry(&range)), specifiers(&range));
        }
    }
}
