//! The forms that change something. Each first shows what it will do. Only POST changes anything.

pub(crate) mod answer;
mod arguments;
pub(crate) mod job;
pub(crate) mod rerun;
mod risks;
pub(crate) mod rollback;
pub(crate) mod tool;
pub(crate) mod workers;
