//! The file in which `snakepit login` keeps the connection string of a user.

use std::io;
use std::path::PathBuf;

use snakepit_proto::text;

use crate::{Error, Result};

/// The file with the connection string. `None` if the user has no home directory.
pub(crate) fn path() -> Option<PathBuf> {
    Some(std::env::home_dir()?.join(".config/snakepit/endpoints"))
}

/// The connection string of the login, if there is one.
pub(crate) fn read() -> Result<Option<String>> {
    let Some(path) = path() else {
        return Ok(None);
    };
    match text::read(&path) {
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::file("read", &path)(error)
            .hint("correct its permissions, or remove it with `snakepit logout`")),
    }
}

/// Whether there is a login.
pub(crate) fn exists() -> bool {
    path().is_some_and(|path| path.exists())
}
