//! Warns about secrets in the environment of workers. The event log records the settings of pools, and keeps them for ever.

use serde_json::{Map, Value as Json};

use snakepit_admin::releases::is_secret;

use crate::note;

const REMEDY: &str = "put secrets into a file on each node, and name it in the setting env_file";

/// Warn about the new secrets in `settings`. `before` is the previous environment of the pool. There is no question,
/// because a script that runs in a terminal would wait for the answer.
pub(super) fn warn(before: Option<&Json>, settings: &Map<String, Json>, is_confirmed: bool) {
    let names = new_secrets(before, settings.get("env"));
    if !names.is_empty() && !is_confirmed {
        note!(
            "warning: the event log keeps the value of {} permanently, where anyone who can read the log can see it\nhint: {REMEDY}",
            names.join(", ")
        );
    }
}

/// The names of secrets that are new or have a new value.
fn new_secrets<'a>(before: Option<&Json>, after: Option<&'a Json>) -> Vec<&'a str> {
    let variables = after.and_then(Json::as_object).into_iter().flatten();
    let is_new = |name: &str, value| before.and_then(|before| before.get(name)) != Some(value);
    variables
        .filter(|(name, value)| is_secret(name) && is_new(name, value))
        .map(|(name, _)| name.as_str())
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_of_secrets_are_recognized() {
        for secret in ["HF_TOKEN", "openai_api_key", "PASSWORD"] {
            assert!(is_secret(secret), "{secret}");
        }
        for harmless in ["MAX_TOKENS", "TOKENIZERS_PARALLELISM", "KEYS", "PATH"] {
            assert!(!is_secret(harmless), "{harmless}");
        }
    }

    #[test]
    fn only_new_secrets_are_reported() {
        let (before, after) = (
            json!({"A_KEY": "1", "B_KEY": "1"}),
            json!({"A_KEY": "1", "B_KEY": "2", "C_KEY": "3", "D": "4"}),
        );
        assert_eq!(new_secrets(Some(&before), Some(&after)), ["B_KEY", "C_KEY"]);
        assert_eq!(new_secrets(None, Some(&before)), ["A_KEY", "B_KEY"]);
        assert_eq!(new_secrets(Some(&before), None), [""; 0]);
    }
}
