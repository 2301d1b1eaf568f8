//! Notes for commands in which `--user` is the filter, and `--principal` only names the caller.

use snakepit_client::sender_filter::is_user;

use crate::{Context, note};

/// Say so if `--user` looks like a pattern.
pub(crate) fn note_pattern(user: &str) {
    if user.contains(['*', '?']) || user.ends_with('/') {
        note!("--user takes a name, not a pattern\nhint: --user web selects web and web/…");
    }
}

/// Say so if the command line has `--principal` but no `--user`, and the selected `things` include somebody else's.
pub(crate) fn note_others<'a>(
    context: &Context,
    user: &str,
    things: &str,
    principals: impl IntoIterator<Item = &'a str>,
) {
    note_pattern(user);
    let Some(name) = context
        .globals
        .principal
        .as_deref()
        .filter(|_| user.is_empty())
    else {
        return;
    };
    let own = match context.token_user() {
        Some(user) if name.is_empty() => user,
        Some(user) => format!("{user}/{name}"),
        None => name.to_owned(),
    };
    if let Some(other) = first_other(&own, principals) {
        note!(
            "warning: --principal sets your name and is not a filter, so this includes the {things} of others, such as {other}\nhint: to select one user's {things}, use --user NAME"
        );
    }
}

fn first_other<'a>(own: &str, principals: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    match principals.into_iter().find(|it| !is_user(own, it))? {
        "" => Some("a caller without a name"),
        name => Some(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_without_a_name_is_somebody_else() {
        assert_eq!(first_other("ann", ["ann", "ann/support"]), None);
        assert!(first_other("ann", ["ann", ""]).is_some());
    }
}
