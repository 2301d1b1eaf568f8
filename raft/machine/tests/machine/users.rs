//! Users and their tokens.

use std::sync::Arc;

use snakepit_machine::stored::{self, Token};
use snakepit_machine::{
    Answer, Body, HeadRow, Payload, PutUser, RejectionKind, RemoveUser, Row, RowKey, RowsExt as _,
    USERS_MAX, UserRow,
};

use crate::support::*;

const DAY_MS: u64 = 24 * 3_600_000;
const LIFETIME_MS: u64 = 90 * DAY_MS;

/// A command for the user `ann` with this role and with the token of this number; 0: none.
fn put(role: &str, token: u8) -> PutUser {
    PutUser {
        name: "ann".into(),
        roles: texts(role),
        sessions: Vec::new(),
        token_hash: match token {
            0 => Vec::new(),
            token => vec![token; 32],
        },
        lifetime_ms: LIFETIME_MS,
    }
}

fn remove() -> Body {
    Body::RemoveUser(RemoveUser { name: "ann".into() })
}

fn texts(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn user(role: &str, sessions: &str, tokens: &[(u8, u64)]) -> UserRow {
    let tokens = tokens.iter().map(|(token, expires_ms)| Token {
        hash: vec![*token; 32],
        expires_ms: *expires_ms,
    });
    UserRow {
        roles: texts(role),
        sessions: texts(sessions),
        tokens: tokens.collect(),
    }
}

/// The effects of the event with this position that made `ann` this user, or removed it.
fn effects(position: u64, answer: Answer, user: Option<UserRow>) -> Effects {
    let name = "ann".to_owned();
    let payload = match user.clone() {
        Some(user) => Payload::UserPut(stored::UserPut {
            name: name.clone(),
            roles: user.roles,
            sessions: user.sessions,
            tokens: user.tokens,
            lifetime_ms: 0,
        }),
        None => Payload::UserRemoved(stored::UserRemoved { name: name.clone() }),
    };
    let head = HeadRow {
        position,
        time_ms: T0,
        revision: position,
        ..HeadRow::default()
    };
    let users = user.map(|user| (name, user)).into_iter().collect();
    Effects {
        outcome: Ok(answer),
        events: vec![event((position, position, position), "", T0, None, payload)],
        changes: row_changes(vec![
            (RowKey::Head, Some(Row::Head(head))),
            (RowKey::Users, Some(Row::Users(Arc::new(users)))),
        ]),
    }
}

#[test]
fn users_are_added_renewed_changed_and_removed() {
    let mut machine = Machine::default();
    machine.version = Some(17);
    let end = T0 + LIFETIME_MS;
    let answer = |expires_ms| Answer::UserPut { expires_ms };
    let ann = PutUser {
        sessions: texts("team-a/* x"),
        ..put("client", 1)
    };
    assert_eq!(
        machine.run(T0, Body::PutUser(ann)),
        effects(
            1,
            answer(end),
            Some(user("client", "team-a/* x", &[(1, end)]))
        )
    );
    // The previous token works for one more day.
    let renewal = PutUser {
        lifetime_ms: 0,
        ..put("", 2)
    };
    let tokens = [(2, 0), (1, T0 + DAY_MS)];
    assert_eq!(
        machine.run(T0, Body::PutUser(renewal)),
        effects(2, answer(0), Some(user("client", "team-a/* x", &tokens)))
    );
    // Other rights, with the same tokens.
    let auditor = user("auditor", "", &tokens);
    assert_eq!(
        machine.run(T0, Body::PutUser(put("auditor", 0))),
        effects(3, answer(0), Some(auditor))
    );
    machine
        .clone()
        .run(T0, Body::PutUser(put("auditor", 0)))
        .assert_answer(answer(0));
    assert_eq!(
        machine.run(T0, remove()),
        effects(4, Answer::Done { existed: true }, None)
    );
    machine
        .run(T0, remove())
        .assert_answer(Answer::Done { existed: false });
    machine.check_replay();
}

#[test]
fn the_lifetime_of_a_token_is_kept_until_its_user_is_removed() {
    let mut machine = Machine::default();
    for body in [put("client", 1), put("auditor", 0)] {
        machine.run(T0, Body::PutUser(body)).outcome.unwrap();
        assert_eq!(machine.rows.token_lifetimes().unwrap()["ann"], LIFETIME_MS);
    }
    machine.run(T0, remove()).outcome.unwrap();
    assert!(machine.rows.token_lifetimes().unwrap().is_empty());
    machine.check_replay();
}

#[test]
fn a_user_has_at_most_two_tokens_and_a_renewal_prolongs_none() {
    let mut machine = Machine::default();
    let short = PutUser {
        lifetime_ms: 1_000,
        ..put("client", 1)
    };
    machine.run(T0, Body::PutUser(short)).outcome.unwrap();
    for (token, tokens) in [
        (2, [(2, T0 + LIFETIME_MS), (1, T0 + 1_000)]),
        (3, [(3, T0 + LIFETIME_MS), (2, T0 + DAY_MS)]),
    ] {
        machine
            .run(T0, Body::PutUser(put("", token)))
            .outcome
            .unwrap();
        let users = machine.rows.users().unwrap();
        assert_eq!(users["ann"], user("client", "", &tokens));
    }
}

#[test]
fn users_that_do_not_fit_are_rejected() {
    let mut machine = Machine::default();
    for body in [put("", 1), put("admin", 0)] {
        machine.run(T0, Body::PutUser(body)).assert_rejected(
            RejectionKind::NotFound,
            "there is no user ann; hint: add it first",
        );
    }
    machine
        .run(T0, Body::PutUser(put("client", 1)))
        .outcome
        .unwrap();
    machine
        .run(T0, Body::PutUser(put("admin", 2)))
        .assert_rejected(
            RejectionKind::AlreadyExists,
            "user ann exists; hint: renew its token, or use a different name",
        );
    let bob = PutUser {
        name: "bob".into(),
        ..put("client", 1)
    };
    for body in [bob, put("", 1)] {
        machine.run(T0, Body::PutUser(body)).assert_rejected(
            RejectionKind::AlreadyExists,
            "this token is already in use; hint: create another one",
        );
    }
}

#[test]
fn invalid_fields_are_rejected() {
    let mut machine = Machine::default();
    let change = |change: fn(&mut PutUser)| {
        let mut body = put("client", 1);
        change(&mut body);
        body
    };
    let too_long = format!(
        "{:?} is not a valid name for a user; hint: use 1 to 64 of a-z 0-9 . -",
        "a".repeat(65)
    );
    for (body, message) in [
        (
            change(|body| body.name = "Ann".into()),
            r#""Ann" is not a valid name for a user; hint: use 1 to 64 of a-z 0-9 . -"#,
        ),
        (change(|body| body.name = "a".repeat(65)), too_long.as_str()),
        (
            change(|body| body.roles = vec![String::new()]),
            r#""" is not a valid name for a role; hint: use 1 to 64 of a-z 0-9 . -"#,
        ),
        (
            change(|body| body.roles = texts(&"a ".repeat(9))),
            "user ann has 9 roles, the limit is 8; hint: give fewer",
        ),
        (
            change(|body| body.sessions = texts(&"a ".repeat(17))),
            "user ann has 17 session patterns, the limit is 16; hint: give fewer",
        ),
        (
            change(|body| body.sessions = vec!["a".repeat(257)]),
            "a session pattern of user ann is empty or too long; hint: give 1 to 256 bytes",
        ),
        (
            change(|body| body.token_hash = vec![1; 31]),
            "the hash of a token has 31 bytes, not 32; hint: send its SHA-256",
        ),
        (
            put("", 0),
            "user ann gets neither a role nor a token; hint: give its roles, also to change only its session patterns",
        ),
    ] {
        machine
            .run(T0, Body::PutUser(body))
            .assert_rejected(RejectionKind::Invalid, message);
    }
}

#[test]
fn the_number_of_users_is_limited() {
    let mut machine = Machine::default();
    let numbered = |number: usize| {
        let mut token_hash = vec![0; 32];
        token_hash[..8].copy_from_slice(&number.to_le_bytes());
        Body::PutUser(PutUser {
            name: format!("u{number}"),
            token_hash,
            ..put("client", 1)
        })
    };
    for number in 0..USERS_MAX {
        machine.run(T0, numbered(number)).outcome.unwrap();
    }
    machine.run(T0, numbered(USERS_MAX)).assert_rejected(
        RejectionKind::Exhausted,
        "there are 1000 users, the limit is 1000; hint: remove users",
    );
}
