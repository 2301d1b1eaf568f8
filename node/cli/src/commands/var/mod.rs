//! `snakepit var`: typed variables of a session.

mod changes;
mod lock;
mod write;

use serde_json::{Value as Json, json};
use snakepit_client::{Client, Dependency, Variable};
use snakepit_report::format::time;

use crate::output::{Cell, Column, line, object};
use crate::shared::blame::{BlameOptions, blame};
use crate::shared::bulk::{self, Targets};
use crate::{Context, Result, failed, note};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Set a variable's value, creating the variable if needed
    Set(write::Set),
    /// Atomically add to a number; a missing variable counts as 0
    Add(write::Add),
    /// Append items to a list; a missing variable counts as an empty list
    Append(write::Append),
    /// Print a variable's value as JSON
    Get(Named),
    /// Show a variable's details
    Show(Named),
    /// List variables
    Ls {
        /// Only names that match this pattern (wildcards: * and ?)
        #[arg(default_value = "", hide_default_value = true)]
        pattern: String,
        #[command(flatten)]
        session: SessionArg,
    },
    /// Delete variables
    Rm {
        #[command(flatten)]
        targets: Targets,
        #[command(flatten)]
        place: Place,
    },
    /// Create a variable with a type, constraints and access rules
    Register(write::Register),
    /// Print changes as they happen, until Ctrl-C
    Watch(changes::Watch),
    /// List a variable's versions, newest first
    History(changes::History),
    /// Show who wrote each version of a variable, and in which tool call
    Blame {
        #[command(flatten)]
        variable: Named,
        /// Only this version
        #[arg(long, value_name = "N")]
        at_version: Option<u64>,
        #[command(flatten)]
        options: BlameOptions,
    },
    /// Restore an earlier version's value as a new version
    Rollback(write::Rollback),
    /// Add a dependency between two variables
    Depend {
        #[command(flatten)]
        pair: Pair,
        /// derives: FROM is computed from ON; requires: ON cannot be deleted; relates: any other relation
        #[arg(long, default_value = "derives", value_name = "KIND")]
        kind: String,
    },
    /// Remove a dependency between two variables
    Undepend(Pair),
    /// Lock a variable for an optimizer, or renew the lock, and print the optimization id
    Lock(lock::Lock),
    /// Unlock a variable
    Unlock(lock::Unlock),
    /// Show or change who may read, write and watch a variable
    Access {
        #[command(flatten)]
        variable: Named,
        /// New access rules, such as '{"read": {"principals": ["alice"]}}' [default: print the current rules]
        #[arg(value_name = "JSON", conflicts_with = "clear")]
        rules: Option<String>,
        /// Remove all access rules
        #[arg(long)]
        clear: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct SessionArg {
    /// Session id
    #[arg(
        short = 's',
        long = "session",
        env = "SNAKEPIT_SESSION",
        value_name = "ID"
    )]
    id: String,
}

/// A variable of a session.
#[derive(Debug, clap::Args)]
pub(crate) struct Named {
    /// Name or id of the variable
    name: String,
    #[command(flatten)]
    session: SessionArg,
}

/// Two variables, one of which depends on the other.
#[derive(Debug, clap::Args)]
pub(crate) struct Pair {
    /// Dependent variable
    from: String,
    /// Variable that it depends on
    on: String,
    #[command(flatten)]
    session: SessionArg,
}

/// Where a command writes.
#[derive(Debug, clap::Args)]
pub(crate) struct Place {
    #[command(flatten)]
    lock: LockArg,
    #[command(flatten)]
    session: SessionArg,
}

/// Lets a command write a locked variable.
#[derive(Debug, clap::Args)]
pub(crate) struct LockArg {
    /// Id of the optimization that holds the lock, as printed by `var lock`
    #[arg(long, value_name = "ID")]
    optimization_id: Option<String>,
}

impl LockArg {
    /// A client that may write variables locked by this optimization.
    fn client(&self, context: &Context) -> Result<Client> {
        let client = context.client()?;
        Ok(match &self.optimization_id {
            Some(id) => client.with_optimization_id(id),
            None => client,
        })
    }
}

const COLUMNS: &[Column<Variable>] = &[
    ("name", "name", |v| Cell::text(&v.name)),
    ("id", "id", |v| Cell::text(&v.id)),
    ("type", "type", |v| Cell::text(&v.type_name)),
    ("value", "value", |v| Cell::value(&v.value)),
    ("version", "version", |v| Cell::number(v.version)),
    ("constraints", "constraints", |v| rules(&v.constraints_json)),
    ("access", "access", |v| rules(&v.access_json)),
    ("metadata", "metadata", |v| Cell::pairs(&v.metadata)),
    ("depends on", "dependencies", |v| {
        dependencies(&v.dependencies)
    }),
    ("dependents", "dependents", |v| dependencies(&v.dependents)),
    ("locked by", "lock", |v| {
        let Some(lock) = &v.lock else {
            return Cell::none();
        };
        let (id, expires) = (&lock.optimizer_id, time(lock.expires_ms));
        Cell::text(format!("{id} until {expires}")).with_json(json!({
            "optimizer": id,
            "config": lock.config,
            "started": time(lock.started_ms),
            "expires": expires,
        }))
    }),
    ("created", "created", |v| Cell::time(v.created_ms)),
    ("updated", "updated", |v| Cell::time(v.updated_ms)),
];

/// Titles of the columns that `ls` shows without `--wide`.
const LISTED: [&str; 6] = ["name", "type", "value", "version", "locked by", "updated"];

/// Constraints or access rules, which are JSON text.
fn rules(text: &str) -> Cell {
    Cell::text(text).with_json(parse_json(text))
}

/// Parse JSON text; `null` if it is empty or invalid.
fn parse_json(text: &str) -> Json {
    snakepit_machine::json::read(text).unwrap_or(Json::Null)
}

fn dependencies(dependencies: &[Dependency]) -> Cell {
    let texts = dependencies
        .iter()
        .map(|other| format!("{} ({})", other.variable, other.kind));
    let objects = dependencies
        .iter()
        .map(|other| json!({ "variable": other.variable, "kind": other.kind }));
    Cell::text(texts.collect::<Vec<_>>().join(", ")).with_json(objects.collect::<Vec<_>>())
}

pub(crate) async fn run(context: &Context, verb: Verb) -> Result {
    match verb {
        Verb::Set(args) => write::set(context, args).await,
        Verb::Add(args) => write::add(context, &args).await,
        Verb::Append(args) => write::append(context, &args).await,
        Verb::Show(variable) => context.record(COLUMNS, &get(context, &variable).await?),
        Verb::Get(variable) => {
            let variable = get(context, &variable).await?;
            context.done(&variable.value.to_string(), &object(COLUMNS, &variable))
        }
        Verb::Ls { pattern, session } => {
            let client = context.client()?;
            let variables = bulk::list(0, async |size, token| {
                let session = &session.id;
                client.list_variables(session, &pattern, size, token).await
            });
            context.table_of(&LISTED, COLUMNS, &variables.await?)
        }
        Verb::Rm { targets, place } => {
            let (client, session) = (place.lock.client(context)?, &place.session.id);
            let fetch = async |pattern: &str, size, token: &str| {
                client.list_variables(session, pattern, size, token).await
            };
            let names = targets.resolve(fetch, |variable| variable.name).await?;
            bulk::delete(context, "variable", &names, 1, async |name| {
                client.delete_variable(session, name).await?;
                Ok(true)
            })
            .await
        }
        Verb::Register(args) => write::register(context, args).await,
        Verb::Watch(args) => changes::watch(context, args).await,
        Verb::History(args) => changes::history(context, &args).await,
        Verb::Blame {
            variable,
            at_version,
            options,
        } => {
            let Named { name, session } = variable;
            blame(context, &session.id, Some(&name), at_version, &options).await
        }
        Verb::Rollback(args) => write::rollback(context, args).await,
        Verb::Depend { pair, kind } => depend(context, &pair, &kind).await,
        Verb::Undepend(pair) => undepend(context, &pair).await,
        Verb::Lock(args) => lock::lock(context, args).await,
        Verb::Unlock(args) => lock::unlock(context, &args).await,
        Verb::Access {
            variable,
            rules,
            clear,
        } => {
            let rules = rules.or_else(|| clear.then(String::new));
            access(context, &variable, rules.as_deref()).await
        }
    }
}

async fn get(context: &Context, variable: &Named) -> Result<Variable> {
    let client = context.client()?;
    let request = client.get_variable(&variable.session.id, &variable.name);
    Ok(request.await?.value)
}

async fn depend(context: &Context, pair: &Pair, kind: &str) -> Result {
    let Pair { from, on, session } = pair;
    let client = context.client()?;
    client.add_dependency(&session.id, from, on, kind).await?;
    let sentence = format!("{from} depends on {on} ({kind})");
    context.done(&sentence, &json!({ "from": from, "on": on, "kind": kind }))
}

async fn undepend(context: &Context, pair: &Pair) -> Result {
    let Pair { from, on, session } = pair;
    let client = context.client()?;
    if !client.remove_dependency(&session.id, from, on).await?.value {
        return Err(failed!("{from} does not depend on {on}"));
    }
    let sentence = format!("{from} no longer depends on {on}");
    context.done(&sentence, &json!({ "from": from, "on": on }))
}

/// Change the access rules of a variable, or print them if `rules` is `None`. Empty rules let everybody use it.
async fn access(context: &Context, variable: &Named, rules: Option<&str>) -> Result {
    let name = &variable.name;
    let Some(rules) = rules else {
        let rules = get(context, variable).await?.access_json;
        return match rules.as_str() {
            _ if context.is_json() => context.json(&parse_json(&rules)),
            "" => {
                note!("{name} has no access rules: anyone can use it");
                Ok(())
            }
            // JSON can have line breaks only between its values.
            rules => line(&rules.replace(['\r', '\n', '\t'], " ")),
        };
    };
    let client = context.client()?;
    client.set_access(&variable.session.id, name, rules).await?;
    let sentence = match rules {
        "" => format!("removed the access rules of {name}: anyone can use it now"),
        _ => format!("{name} has new access rules"),
    };
    let json = json!({ "name": name, "access": parse_json(rules) });
    context.done(&sentence, &json)
}
