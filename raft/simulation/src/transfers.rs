//! Clients that move amounts between accounts with commits. Each commit depends on the values that the client has read, so
//! the sum of all accounts never changes.

use simulated_raft::{Consistency, Instant};
use snakepit_machine::{
    Body, ChangeAction, Commit, RowsExt as _, SeenVariable, Value, VariableChange,
};

use crate::clients::{ATTEMPT_TIMEOUT, SESSION, propose};
use crate::world::World;

const ACCOUNTS: u64 = 3;
/// The amount in each account at the beginning.
const AMOUNT: i64 = 100;

/// An account as a client has read it.
struct Account {
    seen: SeenVariable,
    amount: i64,
}

fn name(number: u64) -> String {
    format!("account-{number}")
}

pub fn set(name: String, amount: i64) -> VariableChange {
    VariableChange {
        name,
        action: ChangeAction::Set {
            value: Ok(Value::Integer(amount.into())),
            type_name: String::new(),
        },
        rules_position: 0,
        written_at: String::new(),
    }
}

fn commit(seen: Vec<SeenVariable>, changes: Vec<VariableChange>) -> Body {
    Body::Commit(Commit {
        session_id: SESSION.into(),
        seen,
        changes,
        ..Commit::default()
    })
}

pub async fn create_accounts(world: &World) -> Result<(), String> {
    let changes = (0..ACCOUNTS).map(|number| set(name(number), AMOUNT));
    let created = propose(world, "accounts", commit(vec![], changes.collect())).await;
    created.ok_or("the accounts were not created")?.map(|_| ())
}

/// Read all accounts, and move an amount from one to another.
pub async fn transfer(world: &World, request_id: String) {
    let nodes = world.running_ids();
    let node = nodes.get(world.random(nodes.len() as u64) as usize);
    let Some(accounts) = read(world, node.copied()).await else {
        return;
    };
    let from = world.random(ACCOUNTS) as usize;
    let to = (from + 1 + world.random(ACCOUNTS - 1) as usize) % accounts.len();
    let amount = 1 + world.random(9) as i64;
    let change =
        |index: usize, amount: i64| set(name(index as u64), accounts[index].amount + amount);
    let seen = [from, to].map(|index| accounts[index].seen.clone());
    let body = commit(
        seen.to_vec(),
        vec![change(from, -amount), change(to, amount)],
    );
    // A conflict is an ordinary outcome.
    if propose(world, &request_id, body).await.is_some() {
        world.checks.count_operation();
    }
}

/// Read all accounts of a node at one moment, and check their sum.
async fn read(world: &World, node: Option<u64>) -> Option<Vec<Account>> {
    let node = node?;
    let deadline = Instant::now() + ATTEMPT_TIMEOUT;
    let state = world
        .machines()
        .get(&node)
        .map(|machine| machine.state.clone())?;
    let barrier = world.call(node, move |group| async move {
        group.barrier(Consistency::Linearizable, deadline).await
    });
    barrier.await?.ok()?;
    let accounts = state.read(|rows| {
        let account = |number| {
            let row = rows.variable_named(SESSION, &name(number)).ok()??;
            let Value::Integer(amount) = &row.value else {
                return None;
            };
            Some(Account {
                amount: i64::try_from(amount).ok()?,
                seen: SeenVariable {
                    name: row.name.clone(),
                    id: row.id.clone(),
                    version: row.version,
                },
            })
        };
        (0..ACCOUNTS).map(account).collect::<Option<Vec<_>>>()
    })?;
    let sum: i64 = accounts.iter().map(|account| account.amount).sum();
    let expected = AMOUNT * ACCOUNTS as i64;
    if sum != expected {
        let violation = format!("the accounts of node {node} have {sum} together, not {expected}");
        world.checks.violate(violation);
    }
    Some(accounts)
}

/// Check the sum on a node after all clients have ended.
pub async fn check(world: &World, node: u64) -> Result<(), String> {
    let accounts = read(world, Some(node)).await;
    accounts
        .map(|_| ())
        .ok_or_else(|| format!("node {node} does not respond to reads"))
}
