//! Measures how late a pool's schedules are, whatever keeps them from running.

use snakepit_machine::{PoolRow, Rows, RowsError, RowsExt as _, Value};

use crate::declaration::Declaration;
use crate::plan::parse;
use crate::session::{self, Cursor};

/// How late one schedule is.
#[derive(Debug)]
pub struct Overdue {
    /// Its name.
    pub schedule: String,
    /// Its tool.
    pub tool: String,
    /// The time since its first due time that has no run. 0 if there is none, or if it is paused.
    pub late_ms: u64,
}

/// One entry for each schedule of a pool, unless they never fire.
pub fn overdue(rows: &dyn Rows, pool: &PoolRow, now_ms: u64) -> Result<Vec<Overdue>, RowsError> {
    let declaration = Declaration::read(&pool.definition_json);
    if declaration.is_dev() {
        return Ok(Vec::new());
    }
    let session_id = session::id(&pool.name);
    let value = |variable: String| -> Result<Option<Value>, RowsError> {
        let row = rows.variable_named(&session_id, &variable)?;
        Ok(row.map(|row| row.value.clone()))
    };
    let mut all = Vec::new();
    for (name, schedule) in declaration.schedules {
        let pause = value(session::pause_variable(&name))?;
        let due_ms = match parse::<Cursor>(value(session::cursor_variable(&name))?) {
            _ if pause.as_ref().is_some_and(session::pauses) => None,
            Some(cursor) if cursor.cron == schedule.expression() => Some(cursor.next_ms),
            // The leader has yet to write its cursor, or can't.
            _ => schedule.next_run_ms(pool.updated_ms),
        };
        all.push(Overdue {
            schedule: name,
            tool: schedule.tool,
            late_ms: due_ms.map_or(0, |due_ms| now_ms.saturating_sub(due_ms)),
        });
    }
    Ok(all)
}
