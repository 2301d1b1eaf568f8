//! The forms that change something. Each first shows what it will do. Only POST changes anything.

mod arguments;
pub(crate) mod job;
pub(crate) mod rollback;
pub(crate) mod tool;
pub(crate) mod workers;
