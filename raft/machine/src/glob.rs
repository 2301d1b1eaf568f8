//! Glob patterns for names: `*` matches any text and `?` one character. The whole name must match.

/// Whether a name matches. The time is bounded by the product of both lengths, which have limits.
pub fn matches(pattern: &str, name: &str) -> bool {
    let (mut pattern, mut name) = (pattern.chars(), name.chars());
    // What follows the last star, and the part of the name that this star has not matched.
    let mut star = None;
    loop {
        let wanted = pattern.next();
        if wanted == Some('*') {
            star = Some((pattern.clone(), name.clone()));
            continue;
        }
        let Some(found) = name.next() else {
            return wanted.is_none();
        };
        if wanted == Some(found) || wanted == Some('?') {
            continue;
        }
        // Let the last star match one more character.
        let Some((after_star, unmatched)) = &mut star else {
            return false;
        };
        unmatched.next();
        (pattern, name) = (after_star.clone(), unmatched.clone());
    }
}

/// The same pattern without repeated stars. Matching it takes a time that depends only on the length of the name.
pub fn shortened(pattern: &str) -> String {
    let mut short = String::new();
    for letter in pattern.chars() {
        if letter != '*' || !short.ends_with('*') {
            short.push(letter);
        }
    }
    short
}

#[cfg(test)]
mod tests {
    use super::{matches, shortened};

    #[test]
    fn globs_match_whole_names() {
        for (pattern, name, want) in [
            ("temp", "my_temp_x", false),
            ("*temp*", "my_temp_x", true),
            ("t?mp", "temp", true),
            ("t?mp", "tmp", false),
            ("*", "", true),
            ("a*b*c", "aXbYbZc", true),
            ("a*b*c", "aXbYbZ", false),
            ("(.*)", "abc", false),
            ("é?", "éx", true),
        ] {
            assert_eq!(matches(pattern, name), want, "{pattern} {name}");
        }
    }

    #[test]
    fn long_patterns_become_short() {
        let stars = "*".repeat(100_000);
        assert_eq!(shortened(&format!("a{stars}é{stars}")), "a*é*");
    }

    /// The definition, which is too slow for long patterns.
    fn matches_slowly(pattern: &[char], name: &[char]) -> bool {
        match pattern {
            [] => name.is_empty(),
            ['*', rest @ ..] => (0..=name.len()).any(|skip| matches_slowly(rest, &name[skip..])),
            [wanted, rest @ ..] => name.first().is_some_and(|found| {
                [*found, '?'].contains(wanted) && matches_slowly(rest, &name[1..])
            }),
        }
    }

    proptest::proptest! {
        #[test]
        fn globs_follow_their_definition(pattern in "[aé*?]{0,6}", name in "[aé*]{0,6}") {
            let chars = |text: &str| text.chars().collect::<Vec<_>>();
            assert_eq!(matches(&pattern, &name), matches_slowly(&chars(&pattern), &chars(&name)));
            assert_eq!(matches(&pattern, &name), matches(&shortened(&pattern), &name));
        }
    }
}
