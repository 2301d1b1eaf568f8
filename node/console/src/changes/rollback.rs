//! Gives a variable the value of an earlier version.

use axum::response::Redirect;
use snakepit_client::Rollback;

use crate::events::author;
use crate::html::{Block, Field, Form, Page, Problem, Result, Table, Text};
use crate::links::{self, session_link};
use crate::pages::values::{self, VALUE_CHARS};
use crate::request::Request;

pub(crate) async fn form(request: Request) -> Result {
    let (session, name) = (request.required("session")?, request.required("name")?);
    let (client, version) = (&request.client, request.number("version")?);
    let missing = || Problem::not_found(format!("variable {name} has no version {version}"));
    let now = values::variable(client, (session, name), 0, VALUE_CHARS).await?;
    let now = now
        .filter(|now| (1..=now.version).contains(&version))
        .ok_or_else(missing)?;
    let history = client.variable_history(session, name, 1, Some(version + 1));
    let position = history.await?.entries.first().ok_or_else(missing)?.position;
    let then = values::variable(client, (session, name), position, VALUE_CHARS).await?;
    let then = then.ok_or_else(missing)?;
    let rows = [("now", &now, "code"), ("afterwards", &then, "changed")].map(
        |(moment, variable, class)| {
            vec![
                Text::plain(moment).unbroken(),
                values::of_view(session, variable, class),
                Text::count(variable.version),
                Text::time(variable.time_ms),
                author(&variable.cause.clone().unwrap_or_default()),
            ]
        },
    );
    let effect = format!(
        "This restores the value of version {version} as version {}. The history keeps all versions. If the variable changes before you confirm, the rollback is rejected.",
        now.version + 1
    );
    let fields = [
        Field::hidden("session", session),
        Field::hidden("name", name),
        Field::hidden("version", version.to_string()),
        Field::hidden("expected", now.version.to_string()),
    ];
    let variable = links::variable(session, name, 0);
    let columns = ["Moment", "Value", "From version", "Written", "Who"];
    let blocks = [
        Block::plain(effect),
        Table::new("Values", &columns, rows).into(),
        Form::change("/rollback", "Roll back", fields).into(),
        Block::Steps(vec![Text::link("Cancel", variable.clone())]),
    ];
    Ok(Page::new(format!("Roll {name} back to version {version}"))
        .above(session_link(session) + " / " + Text::link(name, variable))
        .part("change", "", blocks))
}

pub(crate) async fn submit(request: Request) -> Result<Redirect> {
    let (session, name) = (request.required("session")?, request.required("name")?);
    let rollback = Rollback {
        target_version: request.number("version")?,
        expected_version: Some(request.number("expected")?),
        ..Rollback::default()
    };
    let client = &request.client;
    client.rollback_variable(session, name, rollback).await?;
    Ok(links::redirect(&links::variable(session, name, 0)))
}
