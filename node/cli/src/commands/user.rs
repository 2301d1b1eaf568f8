//! `snakepit user`: let people and services use the cluster, and take their access back.

use std::time::Instant;

use serde_json::json;
use snakepit_admin::tokens::new_access;
use snakepit_client::{Client, Job, JobQuery, JobState, PutUserRequest, User, clock};
use snakepit_report::format::time;
use tokio::sync::Mutex;

use crate::input::{duration, millis};
use crate::output::{Cell, Column};
use crate::shared::bulk::{self, AffectedJobs, DELETIONS_MAX};
use crate::shared::job_search;
use crate::{Context, Error, Result, failed, note};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Add a user and print a connection string with their access token
    Add {
        /// User name: 1 to 64 lowercase letters, digits, dots or hyphens
        name: String,
        #[command(flatten)]
        rights: Rights,
        /// How long the token is valid, or `never` for a token that does not expire
        #[arg(long = "for", value_name = "TIME", default_value = "90d", value_parser = lifetime_ms)]
        lifetime_ms: u64,
    },
    /// List users and when their tokens expire
    Ls,
    /// Rotate a user's token and print the new connection string; the old token stays valid for one more day
    Renew {
        /// User name
        name: String,
        /// How long the token is valid, or `never` for a token that does not expire [default: as long as the old token]
        #[arg(long = "for", value_name = "TIME", value_parser = lifetime_ms)]
        lifetime_ms: Option<u64>,
        /// Revoke all earlier tokens at once, for example after a leak; this cuts off the clients and workers that use them
        #[arg(long)]
        revoke_old: bool,
    },
    /// Change a user's roles or session patterns immediately, without a new token; anything you omit is unchanged
    Set {
        /// User name
        name: String,
        #[command(flatten)]
        rights: Rights,
    },
    /// Remove users and revoke their access; their requests and streams are cut off within about two seconds
    ///
    /// The command lists their open jobs. Running attempts continue, but each job is cancelled when it would next start.
    Rm {
        /// User names
        #[arg(required = true)]
        names: Vec<String>,
    },
}

/// What a user may do.
#[derive(Debug, clap::Args)]
pub(crate) struct Rights {
    /// Role to grant: client (use sessions and tools), eraser (erase its own subjects), auditor (read the event log),
    /// worker (provide tools), deployer (audit, and run any code on the nodes) or admin (everything);
    /// may be repeated [default for a new user: client]
    // Without a value from clap, `set` knows whether the option was given.
    #[arg(
        long = "role",
        value_name = "ROLE",
        value_parser = ["client", "eraser", "auditor", "worker", "deployer", "admin"]
    )]
    roles: Vec<String>,
    /// Restrict the user to session ids that match this pattern (wildcards: * and ?); may be repeated, and * allows all
    /// sessions
    #[arg(long, value_name = "PATTERN")]
    sessions: Vec<String>,
}

/// The lifetime that a renewal assumes for a token from before lifetimes were recorded.
const UNKNOWN_LIFETIME_MS: u64 = 90 * 86_400_000;

/// A time in milliseconds; 0 for `never`.
fn lifetime_ms(text: &str) -> Result<u64, String> {
    if text == "never" {
        return Ok(0);
    }
    match millis(duration(text)?) {
        0 => Err("a token's lifetime must be greater than zero; use `never` for a token that does not expire".into()),
        ms => Ok(ms),
    }
}

const COLUMNS: &[Column<User>] = &[
    ("name", "name", |user| Cell::text(&user.name)),
    ("roles", "roles", |user| Cell::list(&user.roles, ", ")),
    ("sessions", "sessions", |user| {
        Cell::text(sessions_text(&user.sessions)).with_json(user.sessions.clone())
    }),
    ("token ends", "tokens_expire_ms", |user| {
        let newest = user.tokens_expire_ms.first().copied();
        Cell::text(end_text(newest.unwrap_or_default())).with_json(user.tokens_expire_ms.clone())
    }),
];

pub(crate) async fn run(context: &Context, verb: Verb) -> Result {
    match verb {
        Verb::Add {
            name,
            rights,
            lifetime_ms,
        } => {
            let request = rights.request(name);
            print_connection_string(context, request, lifetime_ms).await
        }
        Verb::Ls => context.table(COLUMNS, &context.client()?.list_users().await?.users),
        Verb::Renew {
            name,
            lifetime_ms,
            revoke_old,
        } => renew(context, name, lifetime_ms, revoke_old).await,
        Verb::Set { name, rights } => {
            if rights.roles.is_empty() && rights.sessions.is_empty() {
                return Err(
                    Error::usage("there is nothing to change").hint("use --role or --sessions")
                );
            }
            let client = context.client()?;
            let user = find(&client, &name).await?;
            let request = rights.or_those_of(user).request(name.clone());
            let (roles, sessions) = (request.roles.join(", "), sessions_text(&request.sessions));
            client.put_user(request).await?;
            let sentence = format!("updated user {name}; roles: {roles}; sessions: {sessions}");
            context.done(&sentence, &json!({ "name": name }))
        }
        Verb::Rm { names } => remove(context, &names).await,
    }
}

async fn find(client: &Client, name: &str) -> Result<User> {
    let users = client.list_users().await?.users;
    let user = users.into_iter().find(|user| user.name == name);
    user.ok_or_else(|| {
        failed!("there is no user {name}").hint("`snakepit user ls` lists the users")
    })
}

async fn renew(
    context: &Context,
    name: String,
    lifetime_ms: Option<u64>,
    revoke_old: bool,
) -> Result {
    let client = context.client_with_clock().await?;
    let (user, now_ms) = (find(&client, &name).await?, clock::now_ms());
    let request = PutUserRequest {
        name,
        ..Default::default()
    };
    let lifetime_ms = lifetime_ms.unwrap_or_else(|| inherited_lifetime_ms(&user, now_ms));
    if revoke_old {
        // A user has two tokens, so one that nobody learns leaves no room for the old one.
        new_access(&client, request.clone(), lifetime_ms).await?;
    }
    print_connection_string(context, request, lifetime_ms).await?;
    if !revoke_old && user.tokens_expire_ms.get(1).is_some_and(|ms| *ms > now_ms) {
        note!(
            "warning: this renewal has also revoked the token before the previous one, which was still valid; clients and workers that use it are cut off, and their running jobs are interrupted"
        );
    }
    Ok(())
}

/// The lifetime of a user's newest token; 0 if it never expires.
fn inherited_lifetime_ms(user: &User, now_ms: u64) -> u64 {
    match (user.tokens_expire_ms.first(), user.lifetime_ms) {
        (None | Some(0), _) => 0,
        (Some(end_ms), 0) => UNKNOWN_LIFETIME_MS.max(end_ms.saturating_sub(now_ms)),
        (_, lifetime_ms) => lifetime_ms,
    }
}

async fn remove(context: &Context, names: &[String]) -> Result {
    let client = context.client()?;
    let affected = Some(AffectedJobs {
        fields: &[
            ("running_jobs", |job| job.is(JobState::Running)),
            ("open_jobs", |_| true),
        ],
        message: |job| {
            let fate = match job.is(JobState::Running) {
                true => "is still running; stop it with `snakepit job cancel`",
                false => {
                    "will be cancelled without any cleanup; to finish it, run `snakepit job cancel` and then `snakepit job retry`"
                }
            };
            format!("warning: job {} of this user {fate}", job.id())
        },
    });
    let open = JobQuery::open_in("");
    let is_of_user = |job: &Job, name: &str| {
        job.principal_verified && job.principal.split('/').next() == Some(name)
    };
    let is_affected = |job: &Job| names.iter().any(|name| is_of_user(job, name));
    // One search serves all users who were removed before it started.
    let last_search = Mutex::new((Instant::now(), Ok(Vec::new())));
    let delete = async |name: &str| {
        if !client.remove_user(name).await?.value {
            return Ok(Default::default());
        }
        let removed = Instant::now();
        let mut search = last_search.lock().await;
        let (started, found) = &mut *search;
        if *started <= removed {
            *started = Instant::now();
            *found = client
                .filter_jobs(&open, &is_affected, job_search::progress())
                .await;
        }
        let jobs = match &*found {
            Ok(jobs) => jobs
                .iter()
                .filter(|job| is_of_user(job, name))
                .cloned()
                .collect(),
            // For example, administrators can remove themselves.
            Err(error) => {
                note!(
                    "warning: cannot list the open jobs of {name}: {}",
                    error.reason()
                );
                Vec::new()
            }
        };
        Ok((vec![name.to_owned()], jobs))
    };
    bulk::delete_with_jobs(context, "user", names, DELETIONS_MAX, affected, delete).await
}

impl Rights {
    /// These rights. What the options do not give stays as the user has it.
    fn or_those_of(self, user: User) -> Self {
        let or = |new: Vec<String>, old| if new.is_empty() { old } else { new };
        Self {
            roles: or(self.roles, user.roles),
            sessions: or(self.sessions, user.sessions),
        }
    }

    fn request(self, name: String) -> PutUserRequest {
        // Users with patterns can only be clients, so this one must not count as a pattern.
        let sessions = match self.sessions.iter().any(|pattern| pattern == "*") {
            true => Vec::new(),
            false => self.sessions,
        };
        let roles = match self.roles.is_empty() {
            true => vec!["client".to_owned()],
            false => self.roles,
        };
        PutUserRequest {
            name,
            roles,
            sessions,
            ..Default::default()
        }
    }
}

/// Give a user a new token, and print the connection string.
async fn print_connection_string(
    context: &Context,
    request: PutUserRequest,
    lifetime_ms: u64,
) -> Result {
    let name = request.name.clone();
    let client = context.client()?;
    let (connection_string, expires_ms) = new_access(&client, request, lifetime_ms).await?;
    let end = match expires_ms {
        0 => "never expires".to_owned(),
        ms => format!("expires on {}", end_text(ms)),
    };
    if !context.is_json() {
        note!(
            "send this line to {name} over a private channel; it is shown only once, and its token {end}:"
        );
    }
    let json =
        json!({ "name": name, "connection_string": connection_string, "expires_ms": expires_ms });
    context.done(&connection_string, &json)
}

/// The patterns of a user's sessions.
fn sessions_text(patterns: &[String]) -> String {
    match patterns {
        [] => "all".to_owned(),
        patterns => patterns.join(", "),
    }
}

/// The day on which a token ends.
fn end_text(expires_ms: u64) -> String {
    match expires_ms {
        0 => "never".to_owned(),
        ms => time(ms).chars().take("2027-03-22".len()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_clients_by_default() {
        let roles = |roles: &[&str]| {
            let rights = Rights {
                roles: roles.iter().map(|&role| role.into()).collect(),
                sessions: Vec::new(),
            };
            rights.request("ann".into()).roles
        };
        assert_eq!(roles(&[]), ["client"]);
        assert_eq!(roles(&["auditor"]), ["auditor"]);
    }

    #[test]
    fn a_change_keeps_the_rights_that_it_does_not_name() {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        for (roles, sessions, expected) in [
            ("auditor", "", ("auditor", "a/*")),
            ("", "b/*", ("client", "b/*")),
            ("admin", "*", ("admin", "")),
        ] {
            let user = User {
                roles: words("client"),
                sessions: words("a/*"),
                ..User::default()
            };
            let rights = Rights {
                roles: words(roles),
                sessions: words(sessions),
            };
            let request = rights.or_those_of(user).request("ann".into());
            let changed = (request.roles.join(" "), request.sessions.join(" "));
            assert_eq!(changed, (expected.0.to_owned(), expected.1.to_owned()));
        }
    }

    #[test]
    fn a_token_without_a_recorded_lifetime_is_not_shortened() {
        let days = |count: u64| count * 86_400_000;
        for (end_ms, expected) in [(0, 0), (days(2), days(90)), (days(401), days(400))] {
            let user = User {
                tokens_expire_ms: vec![end_ms],
                ..User::default()
            };
            assert_eq!(inherited_lifetime_ms(&user, days(1)), expected);
        }
    }

    #[test]
    fn lifetimes_are_parsed() {
        assert_eq!(lifetime_ms("never"), Ok(0));
        assert_eq!(lifetime_ms("90d"), Ok(7_776_000_000));
        assert!(lifetime_ms("0").is_err() && lifetime_ms("x").is_err());
        assert_eq!(end_text(1_700_000_000_000), "2023-11-14");
        assert_eq!(end_text(0), "never");
    }
}
