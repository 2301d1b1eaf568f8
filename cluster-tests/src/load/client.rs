//! A client that reads and changes variables at random.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::json;
use snakepit_client::{Client, ClientError, Optimization, Registration, SetMany};

use super::{REGISTERS, Record, SESSIONS, SLOTS, transaction, version_and_value};
use crate::history::{Action, Operation, Outcome, Refusal};

/// Longest pause between two operations of a client.
const PAUSE: Duration = Duration::from_millis(4);
/// Longer than a test, so that locks do not expire.
const LEASE: Duration = Duration::from_secs(12 * 3_600);

#[derive(Debug)]
pub(super) struct Worker {
    record: Arc<Record>,
    client: Client,
    number: u64,
    random: StdRng,
    /// Number of operations so far.
    count: u64,
    /// The last known version of each variable.
    known: BTreeMap<(&'static str, String), u64>,
}

impl Worker {
    pub(super) fn new(record: Arc<Record>, client: Client, number: u64, random: StdRng) -> Self {
        Self {
            record,
            client,
            number,
            random,
            count: 0,
            known: BTreeMap::new(),
        }
    }

    /// Run random operations until the load ends.
    pub(super) async fn run(mut self) {
        while !self.record.is_stopped() {
            let session = SESSIONS[self.random.random_range(0..SESSIONS.len())];
            let action = self.choose(session);
            self.perform(session, action).await;
            tokio::time::sleep(PAUSE.mul_f64(self.random.random())).await;
        }
    }

    pub(super) async fn read_all(&mut self, session: &'static str) -> Outcome {
        let names = REGISTERS.iter().chain(&SLOTS);
        let names = names.map(|name| (*name).to_owned()).collect();
        self.perform(session, Action::Read(names)).await
    }

    fn choose(&mut self, session: &'static str) -> Action {
        let mut one_of = |names: &[&str]| {
            let name = names.choose(&mut self.random).expect("there are names");
            (*name).to_owned()
        };
        let (register, slot) = (one_of(&REGISTERS), one_of(&SLOTS));
        // Unique for each write.
        let value = i64::try_from(self.number * 10_000_000 + self.count * 10).expect("it is small");
        let write = |names: &[String], known: &BTreeMap<_, u64>| {
            let expected = names
                .iter()
                .filter_map(|name| Some((name.clone(), *known.get(&(session, name.clone()))?)));
            Action::Write {
                expected: expected.collect(),
                values: names.iter().cloned().zip(value..).collect(),
            }
        };
        let none = BTreeMap::new();
        match self.random.random_range(0..20) {
            0..3 => Action::Read(vec![register]),
            3 => Action::Read(
                REGISTERS
                    .iter()
                    .chain(&SLOTS)
                    .map(|&name| name.into())
                    .collect(),
            ),
            4..7 => write(&[register], &none),
            7..9 => write(&[register], &self.known),
            9 => write(&REGISTERS.map(str::to_owned), &none),
            10 => write(&REGISTERS.map(str::to_owned), &self.known),
            11 => write(&[slot], &none),
            12 => Action::Register(slot, value),
            13 => Action::Delete(slot),
            14 => Action::Lock(slot),
            15 => Action::Unlock(slot),
            _ => transaction::choose(&mut self.random, value),
        }
    }

    /// Run an operation, and record its result.
    async fn perform(&mut self, session: &'static str, mut action: Action) -> Outcome {
        self.count += 1;
        let request_id = format!("load-{}-{}", self.number, self.count);
        let client = self.client.clone().with_request_id(&request_id);
        let began = self.record.now();
        let outcome = send(&client, session, &mut action)
            .await
            .unwrap_or_else(outcome_of_error);
        let ended = self.record.now();
        let versions: Vec<_> = match &outcome {
            Outcome::Read(variables) => variables.iter().map(|(name, (v, _))| (name, *v)).collect(),
            Outcome::Done(versions) => versions.iter().map(|(name, v)| (name, *v)).collect(),
            _ => Vec::new(),
        };
        for (name, version) in versions {
            self.known.insert((session, name.clone()), version);
        }
        self.record.add(Operation {
            client: client.options().principal.clone(),
            request_id,
            session: session.to_owned(),
            action,
            outcome: outcome.clone(),
            began,
            ended,
        });
        outcome
    }
}

/// Send an operation. A transaction records in `action` what it has read.
async fn send(client: &Client, session: &str, action: &mut Action) -> Result<Outcome, ClientError> {
    let without_version = || Outcome::Done(BTreeMap::new());
    let with_version = |name: &String, version| Outcome::Done([(name.clone(), version)].into());
    let outcome = match action {
        Action::Read(names) if names.len() == 1 => {
            match client.get_variable(session, &names[0]).await {
                Ok(variable) => Outcome::Read([version_and_value(variable.value)].into()),
                Err(ClientError::NotFound(_)) => Outcome::Read(BTreeMap::new()),
                Err(error) => return Err(error),
            }
        }
        Action::Read(names) => {
            let names: Vec<_> = names.iter().map(String::as_str).collect();
            let variables = client.get_variables(session, &names).await?.value;
            Outcome::Read(variables.into_values().map(version_and_value).collect())
        }
        Action::Write { values, expected } if values.len() == 1 => {
            let (name, value) = values.iter().next().expect("there is one");
            let expected = expected.get(name).copied();
            let value = json!(value);
            let version = client.set_variable(session, name, &value, expected);
            with_version(name, version.await?.value)
        }
        Action::Write { values, expected } => {
            let many = SetMany {
                values: values
                    .iter()
                    .map(|(name, value)| (name.clone(), json!(value)))
                    .collect(),
                expected_versions: expected.clone(),
                atomic: true,
                ..SetMany::default()
            };
            let assigned = client.set_variables(session, many).await?.value;
            if assigned.refused.is_empty() {
                Outcome::Done(assigned.versions)
            } else {
                Outcome::Refused(Refusal::Conflict)
            }
        }
        Action::Transaction { seen, values } => {
            transaction::run(client, session, seen, values).await?
        }
        Action::Register(name, value) => {
            let registration = Registration {
                name: name.clone(),
                type_name: "integer".into(),
                value: json!(value),
                ..Registration::default()
            };
            let version = client.register_variable(session, registration).await?;
            with_version(name, version.value)
        }
        Action::Delete(name) => {
            client.delete_variable(session, name).await?;
            without_version()
        }
        Action::Lock(name) => {
            let optimization = Optimization {
                optimizer_id: client.options().principal.clone(),
                lease: Some(LEASE),
                ..Optimization::default()
            };
            client
                .start_optimization(session, name, optimization)
                .await?;
            without_version()
        }
        Action::Unlock(name) => {
            client.stop_optimization(session, name, "", false).await?;
            without_version()
        }
    };
    Ok(outcome)
}

fn outcome_of_error(error: ClientError) -> Outcome {
    match error {
        ClientError::Conflict(_) => Outcome::Refused(Refusal::Conflict),
        ClientError::NotFound(_) => Outcome::Refused(Refusal::Missing),
        ClientError::Refused(_) => Outcome::Refused(Refusal::Locked),
        error if error.maybe_done() => Outcome::Unknown(error.to_string()),
        error => Outcome::NotDone(error.to_string()),
    }
}
