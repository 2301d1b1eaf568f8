use std::sync::Arc;

use super::Fold;
use crate::{Row, RowKey, RowsError, RowsExt, UserRow, stored};

pub(super) fn put(fold: &mut Fold<'_>, body: &stored::UserPut) -> Result<(), RowsError> {
    let mut users = fold.rows.users()?;
    let row = UserRow {
        roles: body.roles.clone(),
        sessions: body.sessions.clone(),
        tokens: body.tokens.clone(),
    };
    Arc::make_mut(&mut users).insert(body.name.clone(), row);
    fold.rows.put(RowKey::Users, Row::Users(users));
    if body.lifetime_ms > 0 {
        let mut lifetimes = fold.rows.token_lifetimes()?;
        lifetimes.insert(body.name.clone(), body.lifetime_ms);
        fold.rows
            .put(RowKey::TokenLifetimes, Row::TokenLifetimes(lifetimes));
    }
    Ok(())
}

pub(super) fn removed(fold: &mut Fold<'_>, name: &str) -> Result<(), RowsError> {
    let mut users = fold.rows.users()?;
    if Arc::make_mut(&mut users).remove(name).is_none() {
        return Err(fold.invalid_event("its user does not exist"));
    }
    fold.rows.put(RowKey::Users, Row::Users(users));
    let mut lifetimes = fold.rows.token_lifetimes()?;
    if lifetimes.remove(name).is_some() {
        fold.rows
            .put(RowKey::TokenLifetimes, Row::TokenLifetimes(lifetimes));
    }
    Ok(())
}
