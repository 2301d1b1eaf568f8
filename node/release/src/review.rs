//! Checks a finished lock, and compares it with what the project pins and with the previous release.

use std::collections::{BTreeMap, BTreeSet};

use snakepit_report::format::first_names;
use snakepit_report::{Result, failed};

use crate::archive::NAMES_SHOWN;
use crate::exports::POETRY_LOCK;
use crate::lock::{Package, packages, split_conditions};
use crate::versions::satisfies;
use crate::workspace::UV_LOCK;

/// Fail with all pins that the workers' runtime cannot use. They come from the file `input`.
pub(crate) fn check_conflicts(lock: &str, input: &str, requirements: &[String]) -> Result {
    // A package can have several versions, for different platforms.
    let pins = packages(lock).filter_map(|it| Some((it.pin()?, it.conflict(requirements))));
    let pins: Vec<_> = pins.collect();
    let is_usable = |name| {
        pins.iter()
            .any(|(pin, conflict)| pin.0 == name && conflict.is_none())
    };
    let (mut problems, mut needs, mut tree) = (Vec::new(), BTreeSet::new(), String::new());
    for ((name, version), conflict) in &pins {
        if let Some(required) = conflict.filter(|_| !is_usable(*name)) {
            problems.push(format!(
                "{name} {version}, but Snakepit's workers need {required}"
            ));
            needs.insert(format!("'{required}'"));
            tree += &format!(" --package {name}");
        }
    }
    let needs = Vec::from_iter(needs).join(" ");
    let hint = match input {
        _ if problems.is_empty() => return Ok(()),
        UV_LOCK => format!(
            "run `uv add {needs}`; if another package prevents that, upgrade or replace that one, which `uv tree --invert{tree}` finds"
        ),
        POETRY_LOCK => format!(
            "run `poetry add {needs}`; if another package prevents that, upgrade or replace that one"
        ),
        _ => format!("require {needs}, and update {input}"),
    };
    Err(failed!("the project locks {}", problems.join("; and ")).hint(hint))
}

/// The warning about resolved versions that are not among `pins`, which are lines like those of a lock.
pub(crate) fn unpinned(lock: &str, pins: &str, file: &str, python: &str) -> Option<String> {
    let pins: Vec<_> = packages(pins).filter_map(Package::pin).collect();
    let used = packages(lock).filter(|it| applies(it.requirement, python));
    let loose = used.filter_map(Package::pin).filter_map(|(name, version)| {
        let pinned = pins.iter().filter(|pin| pin.0 == name).map(|pin| pin.1);
        let pinned: Vec<_> = pinned.collect();
        match pinned.first() {
            _ if pinned
                .iter()
                .any(|it| satisfies(version, &format!("=={it}"))) =>
            {
                None
            }
            Some(pinned) => Some(format!("{name} {version} (instead of {pinned})")),
            None => Some(format!("{name} {version}")),
        }
    });
    let mut loose: Vec<_> = loose.collect();
    loose.sort_by_key(|it| !it.ends_with(')'));
    let names = first_names(&loose, NAMES_SHOWN);
    (!loose.is_empty()).then(|| format!(
        "resolved versions that {file} doesn't pin, so your tests and other clusters may have different ones: {names}"
    ))
}

/// The warning about Git dependencies whose commits none of these texts has.
pub(crate) fn moving<'a>(
    lock: &str,
    texts: impl Iterator<Item = &'a String> + Clone,
) -> Option<String> {
    let loose = packages(lock).filter_map(|package| {
        let (name, url) = split_conditions(package.requirement)
            .0
            .split_once(" @ git+")?;
        let commit = url.split('#').next()?.rsplit('@').next()?;
        let is_pinned = texts.clone().any(|text| text.contains(commit));
        (!is_pinned).then(|| format!("{name} at {commit}"))
    });
    let names = loose.collect::<Vec<_>>().join(", ");
    (!names.is_empty()).then(|| format!("resolved Git commits that the project doesn't pin: {names}; hint: name the commit, or run `uv lock`"))
}

/// The warning about packages that nothing ties to the files that were locked.
pub(crate) fn unverified(lock: &str) -> Option<String> {
    let loose =
        packages(lock).filter(|it| it.origin.is_empty() && !it.requirement.contains("--hash"));
    let names: Vec<_> = loose
        .filter_map(|it| Some(it.pin()?.0.to_owned()))
        .collect();
    let list = first_names(&names, NAMES_SHOWN);
    (!names.is_empty()).then(|| format!(
        "nodes will take these packages from their default index, with no hash to check: {list}; hint: if they are private, declare their index in the project"
    ))
}

/// The versions that differ between two locks, such as `a 1 -> 2`, `b 1 added` and `c 1 removed`.
pub(crate) fn changes(before: &str, after: &str) -> Vec<String> {
    let mut versions = BTreeMap::<_, [Vec<_>; 2]>::new();
    for (side, lock) in [before, after].into_iter().enumerate() {
        for (name, version) in packages(lock).filter_map(Package::pin) {
            versions.entry(name).or_default()[side].push(version);
        }
    }
    let changes = versions.into_iter().filter(|(_, [old, new])| old != new);
    let describe = |(name, sides): (&str, [Vec<&str>; 2])| match sides.map(|it| it.join("/")) {
        [old, new] if old.is_empty() => format!("{name} {new} added"),
        [old, new] if new.is_empty() => format!("{name} {old} removed"),
        [old, new] => format!("{name} {old} -> {new}"),
    };
    changes.map(describe).collect()
}

/// Whether a Linux node may install a requirement. uv writes markers in disjunctive normal form.
fn applies(requirement: &str, python: &str) -> bool {
    let conditions = split_conditions(requirement).1.split(" --hash").next();
    let holds = |test: &str| {
        let words: Vec<_> = test
            .split([' ', ';', '(', ')', '\''])
            .filter(|it| !it.is_empty())
            .collect();
        let [name, operator, value] = words[..] else {
            return true;
        };
        let actual = match name {
            "python_full_version" => return satisfies(python, &format!("{operator}{value}")),
            "sys_platform" => "linux",
            "os_name" => "posix",
            "implementation_name" => "cpython",
            "platform_python_implementation" => "CPython",
            _ => return true,
        };
        (value == actual) == (operator == "==")
    };
    let mut alternatives = conditions.unwrap_or_default().split(" or ");
    alternatives.any(|all| all.split(" and ").all(holds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_packages_for_the_nodes_need_pins() {
        let lock = "a==1.0.0 --hash=x\nb==2 ; sys_platform == 'win32'\nc==2 ; python_full_version >= '3.12'
d==2 ; (os_name == 'nt' and extra) or platform_machine == 'x86_64' --hash=x\ne==2";
        let warning = unpinned(lock, "a==1.0\ne==1", "f", "3.11").unwrap();
        assert!(warning.ends_with(": e 2 (instead of 1), d 2"), "{warning}");
    }

    #[test]
    fn changes_name_both_versions() {
        let changes = changes("a==1\nb==1\nc==1", "a==1\nb==2\nd==1");
        assert_eq!(changes, ["b 1 -> 2", "c 1 removed", "d 1 added"]);
    }
}
