use serde::{Deserialize, Serialize};

use super::checks::check_version_of;
use super::{CommandBody, Context, DecideError, Decision};
use crate::{
    Answer, Limits, POOL_NAME_BYTES_MAX, Payload, Reason, Rejection, Rows, RowsExt, stored,
};

/// Create or replace the definition of a pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutPool {
    /// Pool name: 1 to 64 of `A-Z a-z 0-9 _ -`.
    pub name: String,
    /// The pool's settings: a JSON object, checked by the node that received the request.
    pub definition_json: String,
    /// Expected version; 0 accepts any.
    pub expected_version: u64,
    /// Refuse the command if the pool exists.
    pub create_only: bool,
}

impl CommandBody for PutPool {
    const HAS_VALUES: bool = false;

    fn size_bytes(&self) -> usize {
        self.definition_json.len()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let limits = context.limits;
        check_name(&self.name)?;
        check_definition(self, limits)?;
        let pool = rows.pool(&self.name)?;
        let version = pool.as_ref().map_or(0, |pool| pool.version);
        if self.create_only && pool.is_some() {
            return Err(Rejection::already_exists(format!(
                "pool {} exists, at version {version}; hint: use a different name, or change it",
                self.name
            ))
            .into());
        }
        check_version_of("pool", &self.name, version, self.expected_version)?;
        if pool.is_some_and(|pool| pool.definition_json == self.definition_json) {
            return Ok(Decision::unchanged(Answer::PoolPut { version }));
        }
        if version == 0 {
            check_count(rows.head()?.pools, limits)?;
        }
        let version = version + 1;
        Ok(Decision {
            answer: Answer::PoolPut { version },
            events: vec![Payload::PoolPut(stored::PoolPut {
                name: self.name.clone(),
                definition_json: self.definition_json.clone(),
                version,
            })],
        })
    }
}

fn check_name(name: &str) -> Result<(), Rejection> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if (1..=POOL_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(plain) {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "{name:?} is not a valid pool name; hint: use 1 to {POOL_NAME_BYTES_MAX} of A-Z a-z 0-9 _ -"
    )))
}

fn check_definition(body: &PutPool, limits: &Limits) -> Result<(), Rejection> {
    let bytes = body.definition_json.len() as u64;
    if bytes == 0 {
        return Err(Rejection::invalid(format!(
            "the definition of pool {} is empty; hint: give a JSON object of its settings",
            body.name
        )));
    }
    if bytes > limits.pool_bytes_max {
        return Err(Rejection::invalid(format!(
            "the definition of pool {} has {bytes} bytes, the limit pool_bytes_max is {}; hint: shorten it or raise the limit",
            body.name, limits.pool_bytes_max
        ))
        .because(Reason::TooLarge)
        .with_limit("pool_bytes_max"));
    }
    Ok(())
}

pub(super) fn check_count(pools: u64, limits: &Limits) -> Result<(), Rejection> {
    if pools >= limits.pools_max {
        return Err(Rejection::exhausted(format!(
            "there are {pools} pools, the limit pools_max is {}; hint: remove pools or raise the limit",
            limits.pools_max
        ))
        .because(Reason::Full)
        .with_limit("pools_max"));
    }
    Ok(())
}
