//! Finds credentials in the URLs of indexes and dependencies.

use std::path::Path;

use snakepit_report::{Result, failed};

use crate::disk::read_text;

/// User names that only tell a keyring which password to supply.
const PUBLIC_USERS: [&str; 4] = ["__token__", "aws", "oauth2accesstoken", "VssSessionToken"];
const SECRET_PARAMETERS: [&str; 5] = ["token", "key", "password", "signature", "sig"];
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "[::1]"];
const PACKAGING_FILES: [&str; 9] = [
    "pyproject.toml",
    "uv.toml",
    "uv.lock",
    "pip.conf",
    "Pipfile",
    "poetry.lock",
    "pylock.toml",
    "pdm.lock",
    "Pipfile.lock",
];

/// Check a file, if it is one that names dependencies.
pub(crate) fn check_file(path: &Path) -> Result {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_list = (name.ends_with(".txt") || name.ends_with(".in"))
        && (name.contains("requirements")
            || name.contains("constraints")
            || path.parent().is_some_and(|it| it.ends_with("requirements")));
    if !is_list && !PACKAGING_FILES.contains(&&*name) {
        return Ok(());
    }
    let text = read_text(path)?.unwrap_or_default();
    let checked = check(&path.display().to_string(), &text);
    checked.map_err(|error| {
        error.append_hint("if they are no secret, name the file in `include` in [tool.snakepit]")
    })
}

pub(crate) fn check(name: &str, text: &str) -> Result {
    match text.lines().position(|line| urls(line).any(|url| is_secret(url) && !is_loopback(url.1))) {
        None => Ok(()),
        Some(index) => Err(failed!(
            "{name}, line {}: a URL contains credentials, which the log would keep forever",
            index + 1
        )
        .hint("remove them, and put them in ~/.netrc or UV_INDEX_<NAME>_PASSWORD, here and on the nodes")),
    }
}

/// Check a pool's settings. In these, a password for `localhost` is that of a production node.
pub(crate) fn check_settings(json: &str) -> Result {
    match urls(json).any(is_secret) {
        true => Err(failed!(
            "a URL in the settings contains credentials, which the log would keep forever"
        )
        .hint("put it into a file on each node, and name that file in the setting env_file")),
        false => Ok(()),
    }
}

/// Test settings often have a URL such as that of a local database.
fn is_loopback(rest: &str) -> bool {
    let host = rest
        .split(['/', '?'])
        .next()
        .and_then(|it| it.rsplit('@').next());
    let mut ports = LOOPBACK_HOSTS
        .iter()
        .filter_map(|it| host?.strip_prefix(it));
    ports.any(|port| port.is_empty() || port.starts_with(':'))
}

/// The text without the user names and passwords of its URLs.
pub(crate) fn without_users(text: &str) -> String {
    let users = urls(text).filter_map(|(_, rest)| user(rest));
    users.fold(text.to_owned(), |text, user| {
        text.replace(&format!("://{user}@"), "://")
    })
}

/// The text before and after the `://` of each URL.
fn urls(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.match_indices("://").map(|(at, _)| {
        let mut words = text[at + 3..].split(|it: char| it.is_whitespace() || "\"'".contains(it));
        (&text[..at], words.next().unwrap_or_default())
    })
}

fn user(rest: &str) -> Option<&str> {
    Some(rest.split('/').next()?.rsplit_once('@')?.0)
}

fn is_secret((before, rest): (&str, &str)) -> bool {
    // Requirements files can refer to environment variables.
    let is_literal = |value: &str| !value.is_empty() && !value.starts_with("${");
    let in_user = user(rest).is_some_and(|user| match user.split_once(':') {
        Some((token, "")) => is_literal(token),
        Some((_, password)) => is_literal(password),
        None => is_literal(user) && !before.ends_with("ssh") && !PUBLIC_USERS.contains(&user),
    });
    let query = rest.split(['?', '&']).skip(1);
    let mut parameters = query.filter_map(|parameter| parameter.split_once('='));
    in_user
        || parameters.any(|(name, value)| {
            let name = name.to_ascii_lowercase();
            is_literal(value) && SECRET_PARAMETERS.iter().any(|it| name.ends_with(it))
        })
}
