//! Tests for settings validation. All problems are reported at once, each with a hint.

use crate::Settings;

fn valid_settings() -> Settings {
    let mut settings = Settings::default();
    settings.node.id = 1;
    settings.node.cluster_id = "test".into();
    settings.node.data_dir = "data".into();
    settings
}

fn problems(change: impl FnOnce(&mut Settings)) -> Vec<String> {
    let mut settings = valid_settings();
    change(&mut settings);
    settings.validate()
}

/// The problems without their hints.
fn messages(change: impl FnOnce(&mut Settings)) -> Vec<String> {
    problems(change)
        .iter()
        .map(|text| text.split("; hint: ").next().unwrap().to_owned())
        .collect()
}

#[test]
fn defaults_lack_only_an_identity() {
    assert_eq!(problems(|_| {}), Vec::<String>::new());
    let problems = Settings::default().validate();
    assert_eq!(problems.len(), 2);
    assert!(
        problems[0].starts_with("node.cluster_id is \"\", it must be 1 to 128 bytes long; hint: ")
    );
    assert!(problems[1].starts_with("node.data_dir is \"\", it must be a directory; hint: "));
}

#[test]
fn all_problems_are_reported_together_with_hints() {
    let problems = problems(|s| {
        s.raft.heartbeat_interval_ms = 100;
        s.raft.election_timeout_min_ms = 50;
        s.limits.message_bytes_max = 65_536;
        s.session.warn_percent = 0;
        s.log.level = "a=b=c".into();
    });
    assert!(problems.len() >= 4, "{problems:?}");
    assert!(
        problems.iter().any(|text| text.starts_with(
            "raft.election_timeout_min_ms is 50, it must be above 2 × raft.heartbeat_interval_ms (100); \
             hint: "
        )),
        "{problems:?}"
    );
    for text in problems {
        let has_remedy = text.contains("; hint: ") || text.contains("; use ");
        assert!(
            has_remedy && !text.ends_with('.') && !text.contains('\n'),
            "{text}"
        );
    }
}

#[test]
fn addresses_beyond_loopback_must_be_allowed() {
    let set_addresses = |s: &mut Settings| {
        s.listen.client = "10.0.0.1:7001".parse().unwrap();
        s.listen.peer = "[::ffff:127.0.0.1]:7101".parse().unwrap();
    };
    let refused = problems(set_addresses);
    assert_eq!(refused.len(), 1, "{refused:?}");
    assert!(refused[0].starts_with(
        "listen.client is \"10.0.0.1:7001\", it must be a loopback address while node.insecure is false"
    ));
    assert!(refused[0].contains("--insecure") && refused[0].contains("node.key"));
    let problems_of = |key: &str, insecure, same_user_only| {
        let problems = problems(|s| {
            set_addresses(s);
            s.node.key = key.into();
            (s.node.insecure, s.node.same_user_only) = (insecure, same_user_only);
        });
        problems.len()
    };
    assert_eq!(problems_of("", true, false), 0);
    assert_eq!(problems_of("node.key", false, false), 0);
    assert_eq!(problems_of("node.key", false, true), 0);
    // The node would serve anyone from other machines, but only one user locally.
    assert_eq!(problems_of("", true, true), 1);
    assert_eq!(problems_of("node.key", true, true), 1);
}

#[test]
fn a_key_instead_of_its_path_is_not_printed() {
    let key = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
    assert_eq!(
        messages(|s| s.node.key = key.into()),
        ["node.key is a key, it must be the path of a file"]
    );
}

#[test]
fn a_certificate_needs_its_key() {
    assert_eq!(
        messages(|s| s.listen.certificate = "node.pem".into()),
        ["listen.certificate_key is \"\", it must be a file while listen.certificate is set"]
    );
    assert_eq!(
        messages(|s| s.listen.certificate_key = "key.pem".into()),
        ["listen.certificate is \"\", it must be a file while listen.certificate_key is set"]
    );
}

#[test]
fn only_port_0_may_be_used_by_several_listeners() {
    let set_both = |s: &mut Settings, address: &str| {
        s.listen.client = address.parse().unwrap();
        s.listen.http = address.parse().unwrap();
    };
    assert_eq!(
        messages(|s| set_both(s, "127.0.0.1:1")),
        ["listen.http is \"127.0.0.1:1\", it must be different from listen.client"]
    );
    assert!(problems(|s| set_both(s, "127.0.0.1:0")).is_empty());
}

#[test]
fn the_advertised_address_must_be_reachable() {
    let listen_on_all = |s: &mut Settings| {
        s.node.insecure = true;
        s.listen.client = "0.0.0.0:7001".parse().unwrap();
    };
    assert_eq!(
        messages(listen_on_all),
        [
            "advertise.client is \"\", it must be an address of this machine while listen.client is 0.0.0.0:7001"
        ]
    );
    let advertise = |address: &'static str| {
        messages(move |s| {
            listen_on_all(s);
            s.advertise.client = address.into();
        })
    };
    assert!(advertise("node1:7001").is_empty());
    assert!(advertise("[::1]:7001").is_empty());
    assert_eq!(
        advertise("no host:7001"),
        ["advertise.client is \"no host:7001\", it must be host:port with a port from 1 to 65535"]
    );
}

#[test]
fn the_largest_request_fits_into_queues_and_messages() {
    assert_eq!(
        messages(|s| {
            s.raft.propose_queue_max = 10;
            s.raft.propose_queue_bytes_max = 1 << 20;
            s.limits.value_bytes_max = 2 << 20;
            s.limits.message_bytes_max = 2 << 20;
        }),
        [
            "raft.propose_queue_max is 10, it must be at least raft.proposal_commands_max (512)",
            "raft.propose_queue_bytes_max is 1048576, it must be at least limits.message_bytes_max \
             (2097152) and raft.proposal_bytes_max (262144)",
            "limits.message_bytes_max is 2097152, it must be above limits.value_bytes_max (2097152)",
        ]
    );
}

#[test]
fn minimum_times_are_below_maximum_times() {
    assert_eq!(
        messages(|s| {
            s.raft.election_timeout_max_ms = 160;
            s.limits.ttl_min_ms = 20_000;
            s.limits.ttl_max_ms = 10_000;
            s.session.default_ttl_s = 3_600;
        }),
        [
            "raft.election_timeout_max_ms is 160, it must be above raft.election_timeout_min_ms (300)",
            "limits.ttl_max_ms is 10000, it must be at least limits.ttl_min_ms (20000)",
            "session.default_ttl_s is 3600, it must be between limits.ttl_min_ms (20000) and \
             limits.ttl_max_ms (10000)",
        ]
    );
}

#[test]
fn pools_have_unique_names_and_valid_settings() {
    let pool = |name: &str, size| snakepit_pool::PoolSettings {
        name: name.into(),
        adapter: "pkg.mod.Class".into(),
        size,
        ..Default::default()
    };
    let messages = messages(|s| s.pools = vec![pool("a", 1), pool("a", 1_025)]);
    assert_eq!(messages.len(), 2, "{messages:?}");
    assert_eq!(
        messages[0],
        "pool[1].name is \"a\", it must be different from the name of pool[0]"
    );
    assert!(
        messages[1].starts_with("pool[1].size: 1025 "),
        "{messages:?}"
    );
}

#[test]
fn a_pool_of_one_node_has_no_schedules() {
    let definition = r#"{"adapter": "a", "schedules": {"a": {"tool": "t", "cron": "@daily"}}}"#;
    let pool = crate::parse_pool("p", definition).unwrap();
    assert_eq!(
        messages(|settings| settings.pools = vec![pool]),
        ["pool[0].schedules is set, but schedules belong to the whole cluster"]
    );
}

#[test]
fn labels_are_checked() {
    let invalid = messages(|settings| {
        settings.node.labels.insert("a b".into(), "x".into());
    });
    assert_eq!(
        invalid,
        ["node.labels: \"a b\" is not a valid name; use 1 to 64 letters, digits and _ . / -"]
    );
}

#[test]
fn telemetry_settings_have_limits() {
    let is_valid = |endpoint: &str| {
        problems(|settings| settings.telemetry.otlp_endpoint = endpoint.to_owned()).is_empty()
    };
    for valid in [
        "",
        "http://127.0.0.1:4317",
        "http://collector.internal:4317/",
        "http://[::1]:4317",
    ] {
        assert!(is_valid(valid), "{valid}");
    }
    for invalid in [
        "127.0.0.1:4317",
        "https://h:4317",
        "http://h",
        "http://h:4317/v1/traces",
        "http://",
    ] {
        assert!(!is_valid(invalid), "{invalid}");
    }
    assert_eq!(
        messages(|settings| {
            settings.telemetry.service_name.clear();
            settings.telemetry.sample_percent = 101;
        }),
        [
            "telemetry.sample_percent: 101 is out of range; use 0 to 100",
            "telemetry.service_name is \"\", it must be 1 to 255 bytes long",
        ]
    );
}

#[test]
fn an_invalid_archive_url_is_refused_and_not_repeated() {
    for (url, is_valid) in [
        ("/mnt/hunter2", true),
        ("s3://hunter2/prod?region=eu-west-1", true),
        ("relative/hunter2", false),
        ("s3://id:hunter2@bucket/prod", false),
    ] {
        let mut settings = crate::Settings::default();
        settings.archive.url = url.into();
        let problems = settings.validate().join("\n");
        assert_eq!(!problems.contains("archive.url"), is_valid, "{problems}");
        assert!(!problems.contains("hunter2"), "{problems}");
    }
}

#[test]
fn dropping_needs_an_archive() {
    let mut settings = crate::Settings::default();
    settings.archive.local_bytes_max = 1;
    assert!(settings.validate().join("\n").contains("needs archive.url"));
}
