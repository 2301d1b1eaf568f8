//! Transactions: some variables are read, and then some registers are written if the reads are still current.

use std::collections::BTreeMap;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::json;
use snakepit_client::{Client, ClientError, Commit};

use super::{REGISTERS, SLOTS, version_and_value};
use crate::history::{Action, Outcome};

/// A random transaction. `seen` has the names to read, and [`run`] adds what it reads. `value` is the first of two
/// values that nobody else writes.
pub(super) fn choose(random: &mut StdRng, value: i64) -> Action {
    let names = REGISTERS.iter().chain(&SLOTS);
    let seen = names
        .filter(|_| random.random_bool(0.5))
        .map(|name| ((*name).to_owned(), None))
        .collect();
    let count = random.random_range(1..=2);
    let written = REGISTERS.sample(random, count);
    Action::Transaction {
        seen,
        values: written
            .map(|name| (*name).to_owned())
            .zip(value..)
            .collect(),
    }
}

pub(super) async fn run(
    client: &Client,
    session: &str,
    seen: &mut BTreeMap<String, Option<(u64, i64)>>,
    values: &BTreeMap<String, i64>,
) -> Result<Outcome, ClientError> {
    // If the read fails, the transaction has seen nothing.
    let names: Vec<_> = std::mem::take(seen).into_keys().collect();
    let mut variables = BTreeMap::new();
    if !names.is_empty() {
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        variables = client.get_variables(session, &names).await?.value;
    }
    let mut commit = Commit::default();
    for (name, value) in values {
        commit = commit.set(name, &json!(value));
    }
    for name in names {
        let variable = variables.remove(&name);
        commit = match &variable {
            Some(variable) => commit.if_unchanged(variable)?,
            None => commit.if_missing(&name),
        };
        seen.insert(name, variable.map(|variable| version_and_value(variable).1));
    }
    let changed = client.commit(session, commit).await?.value;
    let versions = changed
        .into_iter()
        .map(|(name, committed)| (name, committed.version));
    Ok(Outcome::Done(versions.collect()))
}
