//! `snakepit var set`, `register`, `rollback`, `add` and `append`: write a new version of a variable. The last two need
//! no read, so they never undo concurrent changes.

use serde_json::json;
use snakepit_client::{
    ANY, Assignment, Client, ClientError, Commit, Committed, ListChange, Registration,
    explain_pause, type_name_of,
};
use snakepit_report::format::time;

use super::{COLUMNS, LockArg, Named, Place};
use crate::input::files::ValueArg;
use crate::input::{files, pair, value};
use crate::output::object;
use crate::{Context, Error, Result, failed, note};

/// The options that `set` and `register` have in common.
#[derive(Debug, clap::Args)]
struct NewValue {
    /// Variable name; `var set` also accepts an id
    name: String,
    #[command(flatten)]
    value: ValueArg,
    /// Type of a new variable: float, integer, string, boolean, choice, module, embedding, tensor, map, list, bytes,
    /// null, or any [default: any; `var register` infers it from the value]
    #[arg(short, long = "type", value_name = "TYPE")]
    type_name: Option<String>,
    /// Metadata; may be repeated
    #[arg(long, value_parser = pair, value_name = "KEY=VALUE")]
    meta: Vec<(String, String)>,
    #[command(flatten)]
    place: Place,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Set {
    #[command(flatten)]
    new: NewValue,
    /// Fail if the current version is not VERSION
    #[arg(long, value_name = "VERSION", value_parser = clap::value_parser!(u64).range(1..))]
    if_version: Option<u64>,
    /// Fail if the variable already exists
    #[arg(long = "new", conflicts_with_all = ["type_name", "meta", "if_version"])]
    must_be_new: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Register {
    #[command(flatten)]
    new: NewValue,
    /// Constraints on the value, such as '{"min": 0}'
    #[arg(long, value_name = "JSON")]
    constraints: Option<String>,
    /// Access rules, such as '{"write": {"principals": ["alice"]}}'
    #[arg(long, value_name = "JSON")]
    access: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Rollback {
    #[command(flatten)]
    variable: Named,
    /// Version to restore
    #[arg(value_name = "VERSION", value_parser = clap::value_parser!(u64).range(1..))]
    target: u64,
    /// Fail if the current version is not VERSION
    #[arg(long, value_name = "VERSION", value_parser = clap::value_parser!(u64).range(1..))]
    if_version: Option<u64>,
    /// Metadata to add to the variable; may be repeated
    #[arg(long, value_parser = pair, value_name = "KEY=VALUE")]
    meta: Vec<(String, String)>,
    #[command(flatten)]
    lock: LockArg,
}

impl NewValue {
    fn registration(&self) -> Result<Registration> {
        let type_name = self.type_name.as_deref();
        let value = self.value.read(type_name)?;
        Ok(Registration {
            name: self.name.clone(),
            type_name: type_name.unwrap_or_else(|| type_name_of(&value)).into(),
            value,
            metadata: self.meta.iter().cloned().collect(),
            ..Default::default()
        })
    }
}

pub(super) async fn set(context: &Context, args: Set) -> Result {
    let (session, name) = (&args.new.place.session.id, &args.new.name);
    let client = args.new.place.lock.client(context)?;
    let mut registration = args.new.registration()?;
    if args.must_be_new {
        return create(context, &client, session, &registration).await;
    }
    if args.new.type_name.is_none() {
        ANY.clone_into(&mut registration.type_name);
    }
    let may_surprise = explain_pause(session, name, &registration.value).is_some();
    let version = match store(&client, session, registration, args.if_version).await {
        Ok(version) => version,
        Err(error) => return Err(refusal(&client, session, name, error).await),
    };
    // The variable's type may have converted the value, such as 0 to false.
    if may_surprise
        && let Ok(stored) = client.get_variable(session, name).await
        && let Some(explanation) = explain_pause(session, name, &stored.value.value)
    {
        note!("{explanation}");
    }
    print_version(context, name, version)
}

/// Set or create a variable, and return its version.
async fn store(
    client: &Client,
    session: &str,
    new: Registration,
    expected_version: Option<u64>,
) -> Result<u64, ClientError> {
    let name = new.name.as_str();
    // A commit is exact even while the cluster has nodes of 0.10.0, but it takes no ids, types or metadata.
    let is_plain = new.type_name == ANY && new.metadata.is_empty() && !name.starts_with("var_");
    if is_plain && expected_version.is_none() {
        let commit = Commit::default().set(name, &new.value);
        return Ok(client.commit(session, commit).await?[name].version);
    }
    let assignment = Assignment {
        value: new.value.clone(),
        expected_version,
        metadata: new.metadata.clone(),
    };
    let version = match client.assign_variable(session, name, assignment).await {
        // If the session does not exist, the registration fails with that error.
        Err(ClientError::NotFound(_)) if expected_version.is_none() => {
            client.register_variable(session, new).await
        }
        result => result,
    };
    Ok(version?.value)
}

/// Create a variable, or fail if it exists.
async fn create(context: &Context, client: &Client, session: &str, new: &Registration) -> Result {
    let name = new.name.as_str();
    let commit = Commit::default().set_new(name, &new.value);
    match client.commit(session, commit).await {
        Ok(changed) => print_version(context, name, changed[name].version),
        Err(ClientError::Conflict(_)) => {
            Err(failed!("variable {name} already exists").hint("omit --new to overwrite its value"))
        }
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn register(context: &Context, args: Register) -> Result {
    let registration = Registration {
        constraints_json: args.constraints.unwrap_or_default(),
        access_json: args.access.unwrap_or_default(),
        ..args.new.registration()?
    };
    let (type_name, constraints) = (&registration.type_name, &registration.constraints_json);
    if let Some(problem) = snakepit_client::find_unused_constraint(type_name, constraints) {
        return Err(Error::usage(problem));
    }
    let client = args.new.place.lock.client(context)?;
    let (session, name) = (&args.new.place.session.id, &args.new.name);
    match client.register_variable(session, registration).await {
        Ok(version) => print_version(context, name, version.value),
        Err(error) => Err(refusal(&client, session, name, error).await),
    }
}

/// The error for a rejected write. If a lock is the cause, the message says when it expires.
async fn refusal(client: &Client, session: &str, name: &str, error: ClientError) -> Error {
    let is_refused = matches!(error, ClientError::Refused(_));
    let mut error = Error::from(error);
    if is_refused
        && let Ok(variable) = client.get_variable(session, name).await
        && let Some(lock) = &variable.lock
    {
        let expires = time(lock.expires_ms);
        error.message += &format!("; the lock expires at {expires}, unless its owner renews it");
    }
    error
}

pub(super) async fn rollback(context: &Context, args: Rollback) -> Result {
    let rollback = snakepit_client::Rollback {
        target_version: args.target,
        expected_version: args.if_version,
        metadata: args.meta.into_iter().collect(),
    };
    let Named { name, session } = args.variable;
    let client = args.lock.client(context)?;
    let request = client.rollback_variable(&session.id, &name, rollback);
    let variable = match request.await {
        Ok(variable) => variable.value,
        Err(error) => return Err(refusal(&client, &session.id, &name, error).await),
    };
    let sentence = format!(
        "{name} is at version {}, with the value of version {}: {}",
        variable.version, args.target, variable.value
    );
    context.done(&sentence, &object(COLUMNS, &variable))
}

fn print_version(context: &Context, name: &str, version: u64) -> Result {
    let sentence = format!("{name} is at version {version}");
    context.done(&sentence, &json!({ "name": name, "version": version }))
}

#[derive(Debug, clap::Args)]
pub(crate) struct Add {
    /// Variable name
    name: String,
    /// Number to add, such as 1 or -0.5
    #[arg(allow_negative_numbers = true)]
    amount: String,
    #[command(flatten)]
    place: Place,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Append {
    /// Variable name
    name: String,
    /// Items as JSON; anything else is stored as a string; - for standard input
    #[arg(
        required_unless_present = "keep_last",
        allow_negative_numbers = true,
        value_name = "ITEM"
    )]
    items: Vec<String>,
    /// Trim the list to its newest items, keeping at most this many
    #[arg(long, value_name = "COUNT")]
    keep_last: Option<u64>,
    #[command(flatten)]
    place: Place,
}

pub(super) async fn add(context: &Context, args: &Add) -> Result {
    let name = &args.name;
    let amount = value(args.amount.as_bytes(), None);
    let commit = Commit::default().add(name, &amount);
    let changed = change(context, &args.place, name, commit).await?;
    let (version, sum) = (changed.version, changed.sum.unwrap_or_default());
    let sentence = format!("{name} is at version {version}, with the value {sum}");
    let json = json!({ "name": name, "version": version, "value": sum });
    context.done(&sentence, &json)
}

pub(super) async fn append(context: &Context, args: &Append) -> Result {
    let name = &args.name;
    let items = args.items.iter();
    let items = items.map(|item| Ok(value(&files::argument(item)?, None)));
    let change_of_list = ListChange {
        items: items.collect::<Result<_>>()?,
        keep_last: args.keep_last,
        ..ListChange::default()
    };
    let commit = Commit::default().change_list(name, change_of_list);
    let changed = change(context, &args.place, name, commit).await?;
    let (version, length) = (changed.version, changed.length);
    let state = match version {
        0 => "has not changed".to_owned(),
        _ => format!("is at version {version}"),
    };
    let json = json!({ "name": name, "version": version, "length": length });
    context.done(&format!("{name} {state}; number of items: {length}"), &json)
}

/// Commit a change of one variable.
async fn change(context: &Context, place: &Place, name: &str, commit: Commit) -> Result<Committed> {
    let (client, session) = (place.lock.client(context)?, &place.session.id);
    match client.commit(session, commit).await {
        Ok(mut changed) => Ok(changed.value.remove(name).unwrap_or_default()),
        Err(error) => Err(refusal(&client, session, name, error).await),
    }
}
