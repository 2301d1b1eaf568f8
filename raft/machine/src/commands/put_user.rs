use serde::{Deserialize, Serialize};

use super::{CommandBody, Context, DecideError, Decision};
use crate::stored::{self, Token};
use crate::{
    Answer, HASH_BYTES, ID_BYTES_MAX, Payload, Reason, Rejection, Rows, RowsExt,
    USER_NAME_BYTES_MAX, USER_ROLES_MAX, USER_SESSIONS_MAX, USERS_MAX, UserRow,
};

/// How long the previous token of a user works beside a new one, in milliseconds.
const RENEWAL_MS: u64 = 24 * 3_600_000;

/// Create a user, give it a new token, or change its rights. Nodes know what the roles mean.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutUser {
    /// 1 to 64 of `a-z 0-9 . -`.
    pub name: String,
    /// Names of its roles. Without any, the user exists and keeps its roles and its patterns.
    pub roles: Vec<String>,
    /// Patterns for the ids of the sessions that it may use. Without any, it may use all.
    pub sessions: Vec<String>,
    /// SHA-256 of a new token. If it is empty, the user exists and keeps its tokens.
    pub token_hash: Vec<u8>,
    /// How long the new token works, in milliseconds; 0: until it is replaced.
    pub lifetime_ms: u64,
}

impl CommandBody for PutUser {
    const HAS_VALUES: bool = false;
    // Invitations bring new disks, and a leaked token must end at any time.
    const ALLOWED_WHEN_FULL: bool = true;

    fn size_bytes(&self) -> usize {
        let texts = self.roles.iter().chain(&self.sessions);
        texts.map(String::len).sum()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        self.check()?;
        let users = rows.users()?;
        let row = match users.get(&self.name) {
            Some(row) => self.change(row, context.time_ms)?,
            None => self.create(users.len(), context.time_ms)?,
        };
        let expires_ms = row.tokens.first().map_or(0, |token| token.expires_ms);
        let answer = Answer::UserPut { expires_ms };
        if users.get(&self.name) == Some(&row) {
            return Ok(Decision::unchanged(answer));
        }
        let has_token =
            |row: &UserRow| row.tokens.iter().any(|token| token.hash == self.token_hash);
        if users.values().any(has_token) {
            return Err(Rejection::already_exists(
                "this token is already in use; hint: create another one",
            )
            .into());
        }
        let records_lifetime =
            !self.token_hash.is_empty() && context.version.records_token_lifetimes();
        Ok(Decision {
            answer,
            events: vec![Payload::UserPut(stored::UserPut {
                name: self.name.clone(),
                roles: row.roles,
                sessions: row.sessions,
                tokens: row.tokens,
                lifetime_ms: if records_lifetime {
                    self.lifetime_ms
                } else {
                    0
                },
            })],
        })
    }
}

impl PutUser {
    fn create(&self, users: usize, time_ms: u64) -> Result<UserRow, Rejection> {
        if self.roles.is_empty() || self.token_hash.is_empty() {
            return Err(Rejection::not_found(format!(
                "there is no user {}; hint: add it first",
                self.name
            )));
        }
        if users >= USERS_MAX {
            return Err(Rejection::exhausted(format!(
                "there are {users} users, the limit is {USERS_MAX}; hint: remove users"
            ))
            .because(Reason::Full));
        }
        Ok(UserRow {
            roles: self.roles.clone(),
            sessions: self.sessions.clone(),
            tokens: vec![self.token(time_ms)],
        })
    }

    fn change(&self, row: &UserRow, time_ms: u64) -> Result<UserRow, Rejection> {
        let mut row = row.clone();
        if !self.roles.is_empty() {
            if !self.token_hash.is_empty() {
                return Err(Rejection::already_exists(format!(
                    "user {} exists; hint: renew its token, or use a different name",
                    self.name
                )));
            }
            row.roles.clone_from(&self.roles);
            row.sessions.clone_from(&self.sessions);
        }
        if !self.token_hash.is_empty() {
            row.tokens.truncate(1);
            for token in &mut row.tokens {
                let end_ms = time_ms.saturating_add(RENEWAL_MS);
                token.expires_ms = match token.expires_ms {
                    0 => end_ms,
                    expires_ms => expires_ms.min(end_ms),
                };
            }
            row.tokens.insert(0, self.token(time_ms));
        }
        Ok(row)
    }

    fn token(&self, time_ms: u64) -> Token {
        Token {
            hash: self.token_hash.clone(),
            expires_ms: match self.lifetime_ms {
                0 => 0,
                lifetime_ms => time_ms.saturating_add(lifetime_ms),
            },
        }
    }

    fn check(&self) -> Result<(), Rejection> {
        check_name("user", &self.name)?;
        for role in &self.roles {
            check_name("role", role)?;
        }
        for (what, count, max) in [
            ("roles", self.roles.len(), USER_ROLES_MAX),
            ("session patterns", self.sessions.len(), USER_SESSIONS_MAX),
        ] {
            if count > max {
                return Err(Rejection::invalid(format!(
                    "user {} has {count} {what}, the limit is {max}; hint: give fewer",
                    self.name
                ))
                .because(Reason::TooLarge));
            }
        }
        let is_valid = |pattern: &String| (1..=ID_BYTES_MAX).contains(&pattern.len());
        if !self.sessions.iter().all(is_valid) {
            return Err(Rejection::invalid(format!(
                "a session pattern of user {} is empty or too long; hint: give 1 to {ID_BYTES_MAX} bytes",
                self.name
            )));
        }
        if self.roles.is_empty() && (!self.sessions.is_empty() || self.token_hash.is_empty()) {
            return Err(Rejection::invalid(format!(
                "user {} gets neither a role nor a token; hint: give its roles, also to change only its session patterns",
                self.name
            )));
        }
        if ![0, HASH_BYTES].contains(&self.token_hash.len()) {
            return Err(Rejection::invalid(format!(
                "the hash of a token has {} bytes, not {HASH_BYTES}; hint: send its SHA-256",
                self.token_hash.len()
            )));
        }
        Ok(())
    }
}

/// Check the name of a user or a role.
fn check_name(what: &str, name: &str) -> Result<(), Rejection> {
    let plain =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b".-".contains(&byte);
    if (1..=USER_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(plain) {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "{name:?} is not a valid name for a {what}; hint: use 1 to {USER_NAME_BYTES_MAX} of a-z 0-9 . -"
    )))
}
