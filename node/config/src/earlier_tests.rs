//! Checks that settings files from earlier releases still load, with the same meaning.

use std::path::{Path, PathBuf};

use crate::{Flags, Settings};

const IDENTITY: [&str; 3] = ["node.id=1", "node.cluster_id=c", "node.data_dir=d"];

fn load(config: Option<&Path>, set: &[&str]) -> Result<Settings, String> {
    let flags = Flags {
        config: config.map(Path::to_owned),
        set: set.iter().map(|text| (*text).to_owned()).collect(),
        ..Flags::default()
    };
    Settings::load(&flags, std::iter::empty()).map_err(|error| error.to_string())
}

fn load_text(text: &str) -> Settings {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    load(Some(file.path()), &IDENTITY).unwrap()
}

/// Recorded files limit the state machine to the version of their release, which must be raised.
const UPGRADE_STEP: &str = "raft.machine_version_max=18";

/// The folders with recorded settings from earlier releases.
fn releases() -> Vec<PathBuf> {
    let earlier = concat!(env!("CARGO_MANIFEST_DIR"), "/../../cluster-tests/earlier");
    let releases = (0..=10).map(|number| Path::new(earlier).join(format!("format-{number}")));
    releases.collect()
}

#[test]
fn recorded_settings_files_load() {
    for release in releases() {
        for file in ["settings/all.toml", "settings/example.toml"] {
            load(Some(&release.join(file)), &[UPGRADE_STEP]).unwrap();
        }
    }
}

/// Each line holds a setting's lowest or highest value that was valid on its own.
#[test]
fn single_settings_of_earlier_releases_are_valid() {
    for release in releases() {
        let text = std::fs::read_to_string(release.join("settings/single.txt")).unwrap();
        let lines = text
            .lines()
            .filter(|line| !line.starts_with("raft.machine_version_max"));
        let refused = lines.filter_map(|line| {
            let setting = line.replace(' ', "");
            load(None, &[&IDENTITY[..], &[&setting]].concat()).err()
        });
        assert_eq!(refused.collect::<Vec<_>>(), Vec::<String>::new());
    }
}

#[test]
fn huge_numbers_are_refused() {
    for key in ["limits.value_bytes_max", "raft.heartbeat_interval_ms"] {
        let setting = format!("{key}={}", u64::MAX);
        let error = load(None, &[&IDENTITY[..], &[&setting]].concat()).unwrap_err();
        assert!(error.contains("is out of range"), "{error}");
    }
}

#[test]
fn the_own_member_has_the_advertised_addresses() {
    let text = "node.insecure = true
[listen]
client = \"0.0.0.0:7001\"
[advertise]
http = \"public:7201\"
[[member]]
id = 2
client = \"node2:7001\"
peer = \"node2:7101\"
http = \"node2:7201\"
[[member]]
id = 1
client = \"node1:7001\"
peer = \"node1:7101\"
http = \"node1:7201\"
";
    let address = load_text(text).address("d");
    let addresses = [&address.client, &address.peer, &address.http];
    assert_eq!(addresses, ["node1:7001", "node1:7101", "public:7201"]);
}

#[test]
fn invalid_members_are_reported() {
    let member = |id: u64, client: &str| {
        format!("{{id={id},client=\"{client}\",peer=\"h{id}:2\",http=\"h{id}:3\"}}")
    };
    let error = |members: &[String]| {
        let text = format!("member = [{}]", members.join(","));
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        load(Some(file.path()), &IDENTITY).unwrap_err()
    };
    for (members, expected) in [
        (&[member(2, "h:1")][..], "node.id is 1, it must be the id"),
        (&[member(1, "h")], "member[0].client is \"h\", it must be"),
        (&[member(1, "h:1"), member(1, "i:1")], "member[1].id is 1"),
        (
            &[member(1, "h:1"), member(2, "h:1")],
            "member[1].client is \"h:1\", it must be different from member[0].client",
        ),
    ] {
        let error = error(members);
        assert!(
            error.contains(expected) && error.contains("hint: "),
            "{error}"
        );
    }
}

/// Covers every setting that `docs/reference/settings.md` lists as a path.
#[test]
fn paths_may_begin_with_the_home_directory() {
    let home = std::env::home_dir().unwrap();
    let home = home.to_str().unwrap();
    let mut paths = 0;
    for (key, (_, range)) in crate::doc_tests::documented() {
        if !range.starts_with("a path") {
            continue;
        }
        paths += 1;
        let (section, name) = key.split_once('.').unwrap();
        // These two settings must be set together.
        let other = match name {
            "certificate" => "certificate_key = \"k\"",
            "certificate_key" => "certificate = \"c\"",
            _ => "",
        };
        for (written, expected) in [
            ("~/x/y", format!("{home}/x/y")),
            ("$HOME/x", format!("{home}/x")),
            ("${HOME}", home.to_owned()),
            ("~x/y", "~x/y".into()),
            ("x/~", "x/~".into()),
        ] {
            let setting = format!("{name} = \"{written}\"");
            let settings = match section {
                "pool" => load_text(&format!("[[pool]]\nadapter = \"a\"\n{setting}\n")),
                "node" => load(
                    None,
                    &[
                        "node.id=1",
                        "node.cluster_id=c",
                        "node.data_dir=d",
                        &format!("{key}={written}"),
                    ],
                )
                .unwrap(),
                _ => load_text(&format!("[{section}]\n{setting}\n{other}\n")),
            };
            let rendered = settings.render().unwrap();
            let line = format!("{name} = \"{expected}\"");
            assert!(rendered.contains(&line), "{line} is not in\n{rendered}");
        }
    }
    assert_eq!(paths, 11);
}

#[test]
fn a_cluster_id_with_a_line_break_has_a_warning() {
    let set = [&IDENTITY[..], &["node.cluster_id=a\nb"]].concat();
    let settings = load(None, &set).unwrap();
    let [warning] = &settings.warnings[..] else {
        panic!("{:?}", settings.warnings);
    };
    assert!(
        warning.starts_with(r#"node.cluster_id is "a\nb""#),
        "{warning}"
    );
}

#[test]
fn a_variable_with_one_underscore_has_a_warning() {
    let env = [
        "SNAKEPIT_LISTEN_CLIENT",
        "SNAKEPIT_ENDPOINTS",
        "SNAKEPIT_PORT",
    ];
    let env = env.map(|name| (name.to_owned(), "127.0.0.1:1".to_owned()));
    let flags = Flags {
        set: IDENTITY.map(str::to_owned).into(),
        ..Flags::default()
    };
    let settings = Settings::load(&flags, env.into_iter()).unwrap();
    let [warning] = &settings.warnings[..] else {
        panic!("{:?}", settings.warnings);
    };
    assert!(warning.ends_with("SNAKEPIT_LISTEN__CLIENT"), "{warning}");
    assert!(settings.render().unwrap().contains(warning));
}
