//! Tests for the sources of settings, and for parse errors.

use crate::{ConfigError, Flags, LogFormat, Settings};

const MINIMAL: &str = "[node]\nid = 1\ncluster_id = \"test\"\ndata_dir = \"d\"\n";

fn load(text: &str, env: &[(&str, &str)], flags: Flags) -> Result<Settings, ConfigError> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    std::fs::write(&path, text).unwrap();
    let env = env
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Settings::load(
        &Flags {
            config: Some(path),
            ..flags
        },
        env,
    )
}

/// Returns the load error, with the temporary directory removed from its path.
fn load_error(text: &str, env: &[(&str, &str)], set: &[&str]) -> String {
    let set = set.iter().map(|text| (*text).to_owned()).collect();
    let flags = Flags {
        set,
        ..Flags::default()
    };
    let error = load(text, env, flags).unwrap_err().to_string();
    match error.split_once("file /") {
        Some((start, rest)) => format!("{start}file {}", &rest[rest.find("node.toml").unwrap()..]),
        None => error,
    }
}

/// All settings in TOML.
fn table(settings: &Settings) -> toml::Table {
    toml::Table::try_from(settings).unwrap()
}

#[test]
fn missing_settings_have_defaults() {
    let settings = load(MINIMAL, &[], Flags::default()).unwrap();
    assert_eq!(settings.raft.heartbeat_interval_ms, 100);
    assert_eq!(
        settings.limits.machine_limits(),
        // Recorded log entries contain the state machine's defaults, so those can't change.
        snakepit_machine::Limits {
            sessions_max: 1_000_000,
            batch_variables_max: 10_000,
            ttl_max_ms: 100 * 366 * 24 * 3_600_000,
            global_programs_max: 1_000_000,
            ..Default::default()
        }
    );
    assert_eq!(settings.source("raft.heartbeat_interval_ms"), "default");
    assert!(settings.source("node.id").starts_with("file /"));
}

#[test]
fn a_keyless_node_serves_only_its_user_but_keeps_its_principals() {
    for (line, expected) in [
        ("", (true, false)),
        ("same_user_only = true", (true, true)),
        ("same_user_only = false", (false, false)),
        ("insecure = true", (false, false)),
        ("key = 'node.key'", (false, false)),
    ] {
        let settings = load(&format!("{MINIMAL}{line}"), &[], Flags::default()).unwrap();
        let actual = (settings.node.same_user_only, settings.verifies_local_user());
        assert_eq!(actual, expected, "{line}");
        let saved = load(&settings.render().unwrap(), &[], Flags::default()).unwrap();
        assert_eq!(saved.verifies_local_user(), expected.1, "{line}");
    }
}

#[test]
fn several_slots_mean_threads_unless_concurrency_is_set() {
    let pool = |lines: &str| {
        let text = format!("{MINIMAL}[[pool]]\nadapter = 'a'\n{lines}");
        let settings = load(&text, &[], Flags::default());
        settings.ok().map(|it| it.pools[0].concurrency.name())
    };
    assert_eq!(pool(""), Some("process"));
    assert_eq!(pool("slots = 4"), Some("thread"));
    assert_eq!(pool("slots = 4\nconcurrency = 'asyncio'"), Some("asyncio"));
    assert_eq!(pool("slots = 4\nconcurrency = 'process'"), None);
}

#[test]
fn a_list_with_commas_may_be_an_array() {
    let text = format!("{MINIMAL}join = []\n[listen]\nweb_origins = ['http://a', 'http://b']\n");
    let settings = load(&text, &[], Flags::default()).unwrap();
    assert_eq!(settings.listen.web_origins, "http://a,http://b");
    assert!(settings.source("listen.web_origins").starts_with("file /"));
}

#[test]
fn later_sources_override_earlier_ones() {
    let text = format!(
        "{MINIMAL}[raft]\nsnapshot_entries = 1_001\nlog_entries_kept = 0x10\n[log]\nformat = \"json\"\n"
    );
    let env = [
        ("SNAKEPIT_RAFT__SNAPSHOT_ENTRIES", "1002"),
        ("SNAKEPIT_SESSION__DEFAULT_TTL_S", "60"),
        ("SNAKEPIT_LISTEN__HTTP", "127.0.0.1:9"),
        ("SNAKEPIT_ENDPOINTS", "not a setting"),
        ("HOME", "x__y"),
    ];
    let flags = Flags {
        listen_http: Some("[::1]:0".parse().unwrap()),
        set: vec![
            "session.default_ttl_s=61".into(),
            "listen.http=127.0.0.1:8".into(),
        ],
        ..Flags::default()
    };
    let settings = load(&text, &env, flags).unwrap();
    assert_eq!(settings.raft.snapshot_entries, 1002);
    assert_eq!(settings.raft.log_entries_kept, 16);
    assert_eq!(settings.log.format, LogFormat::Json);
    assert_eq!(settings.session.default_ttl_s, 61);
    assert_eq!(settings.listen.http.to_string(), "[::1]:0");
    for (key, source) in [
        (
            "raft.snapshot_entries",
            "env SNAKEPIT_RAFT__SNAPSHOT_ENTRIES",
        ),
        ("session.default_ttl_s", "flag --set"),
        ("listen.http", "flag --listen-http"),
    ] {
        assert_eq!(settings.source(key), source);
    }
}

#[test]
fn settings_can_be_set_in_the_environment() {
    let mut expected = load(MINIMAL, &[], Flags::default()).unwrap();
    expected.node.cluster_id = "2024".into();
    expected.node.insecure = true;
    let mut env = Vec::new();
    for (section, values) in table(&expected) {
        for (name, value) in values.as_table().into_iter().flatten() {
            if !value.is_table() {
                let variable = format!("SNAKEPIT_{section}__{name}").to_uppercase();
                env.push((variable, value.to_string().trim_matches('"').to_owned()));
            }
        }
    }
    assert!(env.len() > 50, "{env:?}");
    let settings = Settings::load(&Flags::default(), env.into_iter()).unwrap();
    assert_eq!(table(&settings), table(&expected));
}

#[test]
fn errors_of_unknown_names_have_source_and_suggestion() {
    for (text, expected) in [
        (
            "[raft]\nhartbeat_interval_ms = 1\n",
            "unknown setting raft.hartbeat_interval_ms in file node.toml; \
             hint: did you mean heartbeat_interval_ms?",
        ),
        (
            "[log]\nx = 1\n",
            "unknown setting log.x in file node.toml; hint: known names are level, format",
        ),
        (
            "[limit]\nx = 1\n",
            "unknown setting limit in file node.toml; hint: did you mean limits?",
        ),
        (
            "[[pool]]\nname = \"a\"\nadaptr = \"b\"\n",
            "unknown setting pool.0.adaptr in file node.toml; hint: did you mean adapter?",
        ),
    ] {
        assert_eq!(load_error(text, &[], &[]), expected);
    }
}

#[test]
fn errors_of_wrong_values_have_source_and_hint() {
    for (text, expected) in [
        (
            "[node]\nid = \"1\"\n",
            "node.id in file node.toml: invalid type: found string \"1\", expected u64; \
             hint: write a whole number, like 1",
        ),
        (
            "[node]\ninsecure = 1\n",
            "node.insecure in file node.toml: invalid type: found signed int `1`, expected a boolean; \
             hint: write it like the default, false",
        ),
        (
            "[listen]\nclient = \"localhost:1\"\n",
            "listen.client in file node.toml: invalid socket address syntax; \
             hint: write it like the default, \"127.0.0.1:7001\"",
        ),
        (
            "[limits]\nsessions_max = -1\n",
            "limits.sessions_max in file node.toml: invalid value signed int `-1`, expected u64; \
             hint: write it like the default, 100000",
        ),
        (
            "[log]\nformat = \"xml\"\n",
            "log.format in file node.toml: unknown variant: found `xml`, expected ``text` or `json``; \
             hint: write it like the default, \"text\"",
        ),
        (
            "raft = 1\n",
            "raft in file node.toml: invalid type: found signed int `1`, expected a table of settings",
        ),
        (
            "[pool]\nsize = 1\n",
            "pool in file node.toml: invalid type: found map, expected a sequence; \
             hint: in the settings file, start each pool with a [[pool]] header",
        ),
        (
            "[node.labels]\nrack = 7\n",
            "node.labels.rack in file node.toml: invalid type: found signed int `7`, expected a string",
        ),
    ] {
        let error = load_error(text, &[], &[]);
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn syntax_errors_have_a_location() {
    for (text, place) in [
        ("[node]\nid = 1\ncluster_id = é\n", "line 3, column 14"),
        ("[node]\nid = 1\nid = 2\n", "line 3, column 1"),
    ] {
        let error = load_error(text, &[], &[]);
        assert!(error.starts_with("file node.toml: "), "{error}");
        assert!(
            error.contains(place) && error.contains("; hint: "),
            "{error}"
        );
    }
}

#[test]
fn environment_and_flags_are_checked_like_the_file() {
    for (variable, value, expected) in [
        (
            "RAFTS__SNAPSHOT_ENTRIES",
            "1",
            "unknown setting rafts in env ",
        ),
        (
            "RAFT__SNAPSHOT_ENTRYS",
            "1",
            "unknown setting raft.snapshot_entrys in env ",
        ),
        (
            "RAFT__LOG_ENTRIES_KEPT",
            "many",
            "raft.log_entries_kept in env ",
        ),
        ("POOL__SIZE", "1", "pool in env "),
        ("NODE__LABELS", "x", "node.labels in env "),
        (
            "NODE__LABELS__RACK",
            "x",
            "unknown setting node.labels__rack in env ",
        ),
    ] {
        let variable = format!("SNAKEPIT_{variable}");
        let error = load_error(MINIMAL, &[(&variable, value)], &[]);
        let expected = format!("{expected}{variable}");
        assert!(
            error.starts_with(&expected) && error.contains("; hint: "),
            "{error}"
        );
    }
    for (text, expected) in [
        ("raft.x", "--set raft.x is not an assignment; hint: "),
        ("raft=1", "raft in flag --set: invalid type: "),
        ("pool.size=1", "pool in flag --set: invalid type: "),
        ("nodes.id=4", "unknown setting nodes in flag --set; hint: "),
        ("node.labels=x", "node.labels in flag --set: invalid type: "),
    ] {
        let error = load_error(MINIMAL, &[], &[text]);
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn a_missing_file_is_an_error() {
    let flags = Flags {
        config: Some("no/such/node.toml".into()),
        ..Flags::default()
    };
    let error = Settings::load(&flags, std::iter::empty())
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("cannot read the settings file no/such/node.toml: "),
        "{error}"
    );
}

#[test]
fn printed_settings_can_be_loaded_again() {
    let text = format!(
        "{MINIMAL}[log]\nlevel = \"info,x=debug\"\n\
         [advertise]\nclient = \"h:1\"\n\
         [[pool]]\nname = \"a\"\nadapter = \"pkg.mod.A\"\n[pool.env]\nKEY = \"a \\\"b\\\" # c\"\n\
         [[pool]]\nname = \"b\"\nadapter = \"pkg.mod.B\"\n"
    );
    let env = [("SNAKEPIT_RAFT__LOG_ENTRIES_KEPT", "7")];
    let flags = Flags {
        insecure: true,
        ..Flags::default()
    };
    let first = load(&text, &env, flags).unwrap();
    let printed = first.render().unwrap();
    for line in [
        "snapshot_entries = 100000 # default\n",
        "log_entries_kept = 7 # env SNAKEPIT_RAFT__LOG_ENTRIES_KEPT\n",
        "insecure = true # flag --insecure\n",
        "id = 1 # file /",
    ] {
        assert!(printed.contains(line), "{line} is not in:\n{printed}");
    }
    let second = load(&printed, &[], Flags::default()).unwrap();
    assert_eq!(table(&first), table(&second));
}

#[test]
fn users_choose_the_keys_of_labels() {
    let text = format!(
        "{MINIMAL}[node.labels]\nrack = \"7\"\n\"cpu.arch\" = \"mine\"\n[raft]\nsnapshot_entries = 1000\n"
    );
    let flags = Flags {
        set: vec!["node.labels.rack=8".into(), "node.labels.a.b=c = d".into()],
        ..Flags::default()
    };
    let first = load(&text, &[], flags).unwrap();
    let labels: Vec<_> = first.node.labels.iter().collect();
    assert_eq!(
        format!("{labels:?}"),
        r#"[("a.b", "c = d"), ("cpu.arch", "mine"), ("rack", "8")]"#
    );
    assert_eq!(first.source("node.labels"), "flag --set");

    let printed = first.render().unwrap();
    let second = load(&printed, &[], Flags::default()).unwrap();
    assert_eq!(first.node.labels, second.node.labels, "{printed}");
}
