//! Every command results in an entry that can be applied, whatever its fields contain. Commands are those of the
//! golden files, with fields replaced by others and by extreme values.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value as Json, json};
use snakepit_machine::prepare::{Time, prepare};
use snakepit_machine::{Command, Limits, Proposal, VERSIONS};

use super::golden_tests;
use crate::{ApplyEntry, EntryId, EntryPayload, StateStorage as _, StateStore};

/// Environment variables for the seed and the number of commands.
const SEED: &str = "SNAKEPIT_SEED";
const COMMANDS: &str = "SNAKEPIT_FUZZ_COMMANDS";
const COMMANDS_DEFAULT: u64 = 4_000;
/// How far one change lets a list grow, as JSON. Several changes can hit the same list, and their factors would multiply.
const LIST_BYTES_MAX: usize = 16 << 20;

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

fn extreme(random: &mut StdRng, value: &Json, texts: &[Json]) -> Json {
    let pick =
        |random: &mut StdRng, from: &[Json]| from.choose(random).cloned().unwrap_or_default();
    match value {
        Json::String(_) if random.random_bool(0.7) => pick(random, texts),
        Json::String(_) => {
            let lengths = [0, 1, 255, 256, 257, 1_025, 16_385, 70_000];
            let parts = [
                "a",
                "\u{0}",
                "\u{1b}[2J",
                "é",
                "👩‍👩‍👧",
                "{\"a\":[",
                "[0-9]*a",
                "9",
            ];
            let length = lengths[random.random_range(0..lengths.len())];
            json!(parts[random.random_range(0..parts.len())].repeat(length))
        }
        Json::Number(_) => pick(
            random,
            &[
                json!(0),
                json!(1),
                json!(2),
                json!(255),
                json!(u32::MAX),
                json!(u64::MAX),
            ],
        ),
        Json::Bool(value) => json!(!value),
        Json::Array(items) if random.random_bool(0.5) => {
            let copies = (LIST_BYTES_MAX / value.to_string().len()).clamp(1, 300);
            let length = copies * items.len();
            items.iter().cycle().take(length).cloned().collect()
        }
        Json::Array(_) => json!([]),
        other => other.clone(),
    }
}

/// Collect the JSON pointers of all values in a document.
fn collect_paths(json: &Json, path: &str, paths: &mut Vec<String>) {
    match json {
        Json::Object(fields) => {
            for (name, field) in fields {
                let name = name.replace('~', "~0").replace('/', "~1");
                collect_paths(field, &format!("{path}/{name}"), paths);
            }
        }
        Json::Array(items) => {
            paths.push(path.to_owned());
            for (index, item) in items.iter().enumerate() {
                collect_paths(item, &format!("{path}/{index}"), paths);
            }
        }
        _ => paths.push(path.to_owned()),
    }
}

#[test]
fn every_command_can_be_applied() {
    let seed = number(SEED).unwrap_or_else(rand::random);
    println!("seed: {seed}; run again with {SEED}={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let dir = tempfile::tempdir().unwrap();
    let state = StateStore::open(dir.path()).unwrap();
    let commands = golden_tests::proposal().commands;
    let commands: Vec<Json> = commands
        .iter()
        .map(|command| serde_json::to_value(command).unwrap())
        .collect();
    let mut texts = Vec::new();
    for command in &commands {
        let mut paths = Vec::new();
        collect_paths(command, "", &mut paths);
        texts.extend(
            paths
                .iter()
                .filter_map(|path| command.pointer(path))
                .cloned(),
        );
    }
    texts.retain(Json::is_string);
    let limits = Limits::default();
    let mut accepted = 0;
    for index in 1..=number(COMMANDS).unwrap_or(COMMANDS_DEFAULT) {
        let mut json = commands.choose(&mut random).unwrap().clone();
        let mut paths = Vec::new();
        collect_paths(&json, "", &mut paths);
        for _ in 0..random.random_range(0..6) {
            let path = paths.choose(&mut random).unwrap();
            if let Some(value) = json.pointer_mut(path) {
                *value = extreme(&mut random, value, &texts);
            }
        }
        let Ok(mut command) = serde_json::from_value::<Command>(json.clone()) else {
            continue;
        };
        // A node prepares commands before it proposes them. Commands that were not prepared must not do harm either.
        if random.random_bool(0.8)
            && prepare(&state.rows(), &limits, &mut command, Time::Any).is_err()
        {
            continue;
        }
        let proposal = Proposal {
            time_ms: 1_700_000_000_000 + 1_000 * index,
            version: random.random_range(1..=*VERSIONS.end()),
            limits,
            commands: vec![command],
        };
        let entry = ApplyEntry {
            id: EntryId { term: 1, index },
            payload: EntryPayload::Proposal(proposal),
        };
        let applied = state.apply(vec![entry]);
        let outcomes = applied.unwrap_or_else(|error| {
            let json_text: String = json.to_string().chars().take(2_000).collect();
            panic!("entry {index} stops the node: {error}; {json_text}")
        });
        accepted += u64::from(outcomes[0][0].is_ok());
    }
    assert!(accepted > 0, "no command was accepted");
}
