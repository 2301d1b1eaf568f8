//! Settings of a pool on the command line.

use serde_json::{Map, Value as Json};

use super::pair;
use crate::{Error, Result};

/// A setting and its new value; `None` restores the default.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Assignment {
    pub(crate) setting: String,
    /// The key, if the setting is a table: `env.OMP_NUM_THREADS`.
    key: Option<String>,
    value: Option<Json>,
}

/// Parse an assignment: `size=4`, `python="/opt/python"`, `tags=["a"]`, `env.A=1`, `venv=`. A value that is not
/// valid TOML is text.
pub(crate) fn assignment(text: &str) -> Result<Assignment, String> {
    let (path, text) = pair(text)?;
    let (setting, key) = match path.split_once('.') {
        Some((setting, key)) => (setting, Some(key.to_owned())),
        None => (path.as_str(), None),
    };
    if setting.is_empty() || key.as_deref() == Some("") {
        return Err(format!(
            "{path:?} is not a setting: use SETTING or SETTING.KEY"
        ));
    }
    let value = match setting {
        _ if text.is_empty() => None,
        // Values in these tables are always text.
        "env" | "labels" | "placement" if key.is_some() => Some(Json::String(text)),
        _ => Some(toml_or_text(text)),
    };
    let setting = setting.to_owned();
    Ok(Assignment {
        setting,
        key,
        value,
    })
}

fn toml_or_text(text: String) -> Json {
    let parsed = toml::from_str::<toml::Table>(&format!("value = {text}"));
    let table = parsed.ok().filter(|table| table.len() == 1);
    match table.and_then(|mut table| table.remove("value")) {
        // JSON has no dates.
        Some(toml::Value::Datetime(_)) | None => Json::String(text),
        Some(value) => serde_json::to_value(value).unwrap_or(Json::String(text)),
    }
}

/// Apply assignments to settings.
pub(crate) fn apply(settings: &mut Map<String, Json>, assignments: Vec<Assignment>) -> Result {
    for assignment in assignments {
        let setting = assignment.setting;
        let (table, name) = match assignment.key {
            None => (&mut *settings, setting),
            Some(key) => {
                let table = settings.entry(&setting).or_insert(Json::Null);
                if table.is_null() {
                    *table = Json::Object(Map::new());
                }
                let Json::Object(table) = table else {
                    let message = format!("{setting} is {table}, not a table");
                    return Err(Error::usage(message).hint(format!("use {setting}=VALUE")));
                };
                (table, key)
            }
        };
        match assignment.value {
            Some(value) => table.insert(name, value),
            None => table.remove(&name),
        };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_are_parsed_as_toml() {
        let value = |text: &str| assignment(text).unwrap().value;
        assert_eq!(value("size=4"), Some(json!(4)));
        assert_eq!(value("size=1_000"), Some(json!(1000)));
        assert_eq!(value("x=0.5"), Some(json!(0.5)));
        assert_eq!(value("x=true"), Some(json!(true)));
        assert_eq!(value("x=[\"a\", 'b']"), Some(json!(["a", "b"])));
        assert_eq!(value("x={ a = 1 }"), Some(json!({"a": 1})));
        assert_eq!(value("journal=full"), Some(json!("full")));
        assert_eq!(value("x=\"4\""), Some(json!("4")));
        assert_eq!(value("x=a=b"), Some(json!("a=b")));
        assert_eq!(value("x=2024-01-01"), Some(json!("2024-01-01")));
        assert_eq!(value("x="), None);
        assert_eq!(value("env.A=1"), Some(json!("1")));
        assert_eq!(value("other.failures=1"), Some(json!(1)));
        for bad in ["x", "=1", ".a=1", "a.=1"] {
            assert!(assignment(bad).is_err(), "{bad}");
        }
        assert_eq!(value("x=1\ny=2"), Some(json!("1\ny=2")));
    }

    #[test]
    fn tables_keep_their_other_keys() {
        let Json::Object(mut settings) = json!({"size": 1, "venv": "v", "env": {"A": "1"}}) else {
            unreachable!()
        };
        let parse = |text: &str| assignment(text).unwrap();
        let changes = ["size=2", "venv=", "env.B=x", "placement.gpu=true"].map(parse);
        apply(&mut settings, changes.into()).unwrap();
        let expected =
            json!({"size": 2, "env": {"A": "1", "B": "x"}, "placement": {"gpu": "true"}});
        assert_eq!(Json::Object(settings.clone()), expected);
        assert!(apply(&mut settings, vec![parse("size.x=1")]).is_err());
    }
}
