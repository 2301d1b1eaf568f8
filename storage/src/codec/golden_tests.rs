//! Compares each format with a golden file. If a value is encoded or decoded differently, the format needs a new kind or
//! version; do not replace its file, `scripts/verify` refuses that. For a new format, `GOLDEN_WRITE=1 cargo test -p snakepit-storage golden` writes
//! the missing file.

mod commands;
mod commit;
mod jobs;
mod outcomes;
mod rows;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::{Path, PathBuf};

use snakepit_machine::*;

use self::commands::commands;
pub(super) use self::commands::proposal;
pub(super) use self::outcomes::outcomes;
pub(super) use self::rows::rows;
use super::*;
use crate::records::{
    AppliedState, EntryId, EntryPayload, LogEntry, MembershipRecord, NodeAddress, VoteRecord,
};
use crate::tree::{Frontier, Subtree};

/// The recorded bytes of a format.
fn golden_bytes(name: &str) -> Vec<u8> {
    let path = golden_path(name);
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| {
        panic!(
            "{}: {error}; GOLDEN_WRITE=1 writes files that are missing",
            path.display()
        )
    });
    from_hex(&text)
}

fn golden_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("golden")
        .join(format!("{name}.hex"))
}

fn golden<T: PartialEq + Debug>(
    name: &str,
    value: &T,
    encode: impl Fn(&T) -> Vec<u8>,
    decode: impl Fn(&[u8]) -> T,
) {
    let path = golden_path(name);
    let encoded = encode(value);
    if std::env::var_os("GOLDEN_WRITE").is_some() && !path.exists() {
        std::fs::write(&path, to_hex(&encoded)).unwrap();
    }
    let recorded = golden_bytes(name);
    assert_eq!(
        to_hex(&encoded),
        to_hex(&recorded),
        "the encoding of {name} has changed: this needs a new version"
    );
    assert_eq!(
        decode(&recorded),
        *value,
        "the decoded value of {name} has changed"
    );
}

fn to_hex(bytes: &[u8]) -> String {
    let lines = bytes.chunks(32).map(|line| {
        let line: String = line.iter().map(|byte| format!("{byte:02x}")).collect();
        line + "\n"
    });
    lines.collect()
}

fn from_hex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text
        .bytes()
        .filter(|byte| !byte.is_ascii_whitespace())
        .collect();
    let pair = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.chunks(2).map(pair).collect()
}

fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect()
}

pub(super) fn membership() -> MembershipRecord {
    let address = |node: u64| NodeAddress {
        incarnation: format!("{node:032x}"),
        client: format!("127.0.0.1:{}", 7000 + node),
        peer: format!("127.0.0.1:{}", 7100 + node),
        http: format!("127.0.0.1:{}", 7200 + node),
    };
    MembershipRecord {
        configs: vec![[1, 2, 3].into(), [1, 2].into()],
        nodes: (1..=4).map(|node| (node, address(node))).collect(),
    }
}

fn golden_frame<T: Framed + PartialEq + Debug>(name: &str, value: &T) {
    golden(
        name,
        value,
        |value| encode(value).unwrap(),
        |bytes| decode(bytes).unwrap(),
    );
}

#[test]
fn golden_segment_indexes() {
    use super::segment_index::*;
    let outline = Outline {
        first: 300,
        last: 70_000,
        previous: [1; 32],
        hash: [2; 32],
        time_ms: 1_000,
        raft_index: 9,
        calls_ms: Some((990, 999)),
    };
    let session = key(SESSION, "s");
    let entries: Entries = vec![
        (vec![DIRECTORY], short_hash(&session)),
        (key(CALL, "c"), encode_positions(300, &[300, 70_000])),
        (key(POINTS, "s"), encode_positions(300, &[301])),
        (point_key("s", 301), vec![1]),
        (session.clone(), encode_positions(300, &[301, 302])),
    ];
    golden_frame("index_block", &entries);
    let blocks = vec![IndexBlock {
        first_key: session,
        offset: 5,
        bytes: 700,
        hash: [3; 32],
    }];
    let files = RemoteFiles {
        index: "events-300-4fccbaa6.70000-900-ab.index".into(),
        segment_bytes: 80_000,
        outline: outline.clone(),
    };
    golden_frame("remote_files", &files);
    let head = IndexHead {
        outline,
        segment_bytes: 80_000,
        blocks,
    };
    golden_frame("index_head", &head);
}

#[test]
fn golden_payloads() {
    // Later commands have files of their own.
    let mut first = proposal();
    let first_names = Body::NAMES
        .split(|name| *name == "HoldCallKey")
        .next()
        .unwrap();
    first.commands.retain(|command| {
        let text = format!("{:?}", command.body);
        first_names.contains(&text.split('(').next().unwrap())
    });
    let with_limit_list = |version| {
        EntryPayload::Proposal(Proposal {
            version,
            ..first.clone()
        })
    };
    // They have fewer limits than today's entries.
    for version in [3, 4, 9] {
        let earlier = golden_bytes(&format!("payload_proposal_{version}"));
        assert_eq!(payload::decode(&earlier).unwrap(), with_limit_list(version));
    }
    let latest = with_limit_list(15);
    for (name, payload) in [
        ("payload_blank", EntryPayload::Blank),
        ("payload_proposal", EntryPayload::Proposal(first)),
        ("payload_proposal_15", latest),
        ("payload_membership", EntryPayload::Membership(membership())),
    ] {
        let encode = |payload: &EntryPayload| match payload {
            EntryPayload::Blank => encode(&()).unwrap(),
            EntryPayload::Proposal(proposal) => payload::encode(proposal).unwrap(),
            EntryPayload::Membership(membership) => encode(membership).unwrap(),
        };
        golden(name, &payload, encode, |bytes| {
            payload::decode(bytes).unwrap()
        });
    }
}

#[test]
fn golden_commands_and_outcomes() {
    let examples: Vec<_> = commands()
        .iter()
        .map(|(_, command)| format!("{:?}", command.body))
        .collect();
    for name in Body::NAMES {
        let is_of = |example: &String| example.starts_with(&format!("{name}("));
        assert!(examples.iter().any(is_of), "{name} needs an example");
    }
    for (name, command) in commands() {
        golden_frame(&format!("command_{name}"), &command);
    }
    for (name, outcome) in outcomes() {
        golden_frame(&format!("outcome_{name}"), &outcome);
    }
}

#[test]
fn golden_rows() {
    for (name, row) in rows().into_iter().chain(commit::rows()).chain(jobs::rows()) {
        golden_frame(&format!("row_{name}"), &row);
    }
}

#[test]
fn golden_keys() {
    let id = || "session-1".to_owned();
    let keys = [
        ("session", RowKey::Session(id())),
        ("variable", RowKey::Variable(id(), "x".into())),
        ("request", RowKey::Request(id(), 258, "request-1".into())),
        ("deadline", RowKey::Deadline(1_700_000_000_000, id())),
        ("program", RowKey::Program(id(), "program-1".into())),
        (
            "program_deadline",
            RowKey::ProgramDeadline(1_700_000_000_000, "program-1".into()),
        ),
        ("tool", RowKey::Tool(id(), "train".into())),
        ("pool", RowKey::Pool("pool-1".into())),
        ("segment", RowKey::Segment(300)),
        ("subject", RowKey::Subject("ada".into())),
        ("outage_end", RowKey::OutageEnd),
        ("session_extension", RowKey::SessionExtension(id())),
        (
            "program_extension",
            RowKey::ProgramExtension("program-1".into()),
        ),
        ("users", RowKey::Users),
        ("token_lifetimes", RowKey::TokenLifetimes),
        ("nodes", RowKey::Nodes),
        ("backup", RowKey::Backup),
        ("releases", RowKey::Releases),
        ("release_part", RowKey::ReleasePart(300)),
        ("chunk", RowKey::Chunk(id(), "chat".into(), 258)),
    ];
    for (name, key) in keys.into_iter().chain(jobs::keys()) {
        let (column, _) = keys::row_key(&key).unwrap();
        let encode = |key: &RowKey| keys::row_key(key).unwrap().1;
        let decode = |bytes: &[u8]| keys::decode_row_key(column, bytes).unwrap();
        golden(&format!("key_{name}"), &key, encode, decode);
    }
    let decode_number = |bytes: &[u8]| keys::decode_number("x", bytes).unwrap();
    for name in ["key_log", "key_event"] {
        golden(
            name,
            &258,
            |number| keys::number(*number).to_vec(),
            decode_number,
        );
    }
    let subtree = Subtree {
        level: 16,
        index: 258,
    };
    let encode = |subtree: &Subtree| keys::subtree(*subtree).to_vec();
    golden("key_tree", &subtree, encode, |bytes| Subtree {
        level: bytes[0].into(),
        index: decode_number(&bytes[1..]),
    });
    let encode = |position: &u64| keys::indexed_event(&id(), *position).unwrap();
    golden("key_session_event", &258, encode, |bytes| {
        keys::decode_indexed_event(bytes).unwrap()
    });
}

#[test]
fn golden_stored_values() {
    let entry = LogEntry {
        id: EntryId { term: 3, index: 17 },
        payload: encode(&()).unwrap().into(),
    };
    let encode = |entry: &LogEntry| {
        let mut bytes = Vec::new();
        log_entry::encode_into(entry, &mut bytes);
        bytes
    };
    golden("log_entry", &entry, encode, |bytes| {
        log_entry::decode(17, bytes).unwrap()
    });
    let event = (
        stored_event::chain(&stored_event::GENESIS, b"event"),
        b"event".to_vec(),
    );
    let encode = |event: &([u8; 32], Vec<u8>)| {
        let mut bytes = Vec::new();
        stored_event::encode_into(&event.0, &event.1, &mut bytes);
        bytes
    };
    golden("stored_event", &event, encode, |bytes| {
        let (hash, bytes) = stored_event::decode(1, bytes).unwrap();
        (hash, bytes.to_vec())
    });
}

#[test]
fn golden_marks() {
    let id = EntryId { term: 3, index: 17 };
    golden_frame(
        "meta_vote",
        &VoteRecord {
            term: 3,
            node_id: 2,
            committed: true,
        },
    );
    golden_frame("meta_mark", &Some(id));
    golden_frame(
        "meta_applied",
        &AppliedState {
            last: Some(id),
            membership_id: Some(EntryId { term: 1, index: 0 }),
            membership: membership(),
            machine_version: 2,
        },
    );
    golden_frame(
        "meta_chain",
        &meta::ChainMeta {
            position: 70_000,
            hash: [7; 32],
            tree: (0..3).fold(Frontier::default(), |mut tree, leaf| {
                tree.push([leaf; 32], |_, _| {});
                tree
            }),
        },
    );
}

/// Commit `c6b1f7f` wrote the file.
#[test]
fn the_applied_state_of_the_first_release_is_read() {
    let mut membership = membership();
    for address in membership.nodes.values_mut() {
        address.incarnation.clear();
    }
    let expected = AppliedState {
        last: Some(EntryId { term: 3, index: 17 }),
        membership_id: Some(EntryId { term: 1, index: 0 }),
        membership,
        machine_version: 0,
    };
    let decoded = decode_first_applied(&golden_bytes("first_applied"));
    assert_eq!(decoded, Ok(expected));
}

#[test]
fn golden_base() {
    use super::base::{Header, Reader, Record, Writer};
    use crate::codec::RowBytes;
    let header = Header {
        time_ms: 1_000,
        entry: Some(EntryId { term: 2, index: 9 }),
        lost: Some((300, [1; 32])),
        ..Header::default()
    };
    let (column, key, value) = (keys::RowColumn::Sessions, b"s".to_vec(), vec![2; 3]);
    let records = vec![
        Record::Row(RowBytes { column, key, value }),
        Record::Node([3; 32]),
        Record::Pinned(crate::StoredEvent::new(7, vec![4; 5], &[5; 32])),
        Record::Index(1, vec![6], vec![7]),
    ];
    // The file has the records without compression, which may change.
    let encode = |(header, records): &(Header, Vec<Record>)| {
        let mut writer = Writer::new(Vec::new(), header).unwrap();
        records
            .iter()
            .for_each(|record| writer.push(record).unwrap());
        let bytes = writer.finish().unwrap();
        [&bytes[..8], &zstd::decode_all(&bytes[8..]).unwrap()].concat()
    };
    let decode = |bytes: &[u8]| {
        let bytes = [&bytes[..8], &zstd::encode_all(&bytes[8..], 1).unwrap()].concat();
        let (mut reader, header) = Reader::new(&*bytes).unwrap();
        (
            header,
            std::iter::from_fn(|| reader.record().unwrap()).collect(),
        )
    };
    golden("base", &(header, records), encode, decode);
}
