//! `snakepit login` and `snakepit logout`: keep the connection string of a user. All later commands and Python programs
//! of this Unix user connect with it, unless they name other nodes.

use std::fs::{self, DirBuilder};
use std::io::{self, IsTerminal as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::thread;

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use serde_json::json;
use snakepit_client::ConnectionString;
use snakepit_proto::files::{Readers, file_error, replace};
use tokio::sync::oneshot;

use crate::input::login::path;
use crate::input::signals::interrupted;
use crate::{Context, Error, Result, failed, note};

/// The exit code after Ctrl-C.
const INTERRUPTED: u8 = 130;

/// Ask for the connection string, and keep it.
pub(crate) async fn login(context: &Context) -> Result {
    let path =
        path().ok_or_else(|| failed!("HOME is not set, so there is nowhere to save the login"))?;
    let text = ask().await;
    let text = text.map_err(|error| failed!("cannot read the connection string: {error}"))?;
    let text = text.ok_or_else(|| Error::silent(INTERRUPTED))?;
    let text = text.trim();
    let string = ConnectionString::load(text).map_err(Error::usage)?;
    string.access()?;
    let text = with_whole_path(text, string.authorities())?;
    write(&path, &text).map_err(Error::failed)?;
    if context.names_endpoints() {
        note!("--endpoints or SNAKEPIT_ENDPOINTS is set here, and takes precedence over the login");
    }
    let endpoints: Vec<_> = string.endpoints.iter().map(ToString::to_string).collect();
    let sentence = format!("all commands now connect to {}", endpoints.join(", "));
    context.done(&sentence, &json!({ "endpoints": endpoints, "file": path }))
}

/// The connection string, with the whole path of its file of authorities. So it works in all folders.
fn with_whole_path(text: &str, authorities: Option<&Path>) -> Result<String> {
    let Some(file) = authorities else {
        return Ok(text.to_owned());
    };
    let whole = file.canonicalize().map_err(Error::file("read", file))?;
    let (Some(file), Some(whole)) = (file.to_str(), whole.to_str()) else {
        return Ok(text.to_owned());
    };
    Ok(match text.strip_suffix(file) {
        Some(start) => format!("{start}{whole}"),
        // The text is the path of a file with the string.
        None => text.to_owned(),
    })
}

/// Forget the connection string.
pub(crate) fn logout(context: &Context) -> Result {
    let path = path().filter(|path| path.exists());
    if let Some(path) = &path {
        fs::remove_file(path).map_err(Error::file("remove", path))?;
    }
    let sentence = match path {
        Some(_) => "removed the login; all commands now connect to the cluster on this machine",
        None => "you are not logged in",
    };
    context.done(sentence, &json!({ "removed": path.is_some() }))
}

/// Read one line from the terminal without showing it, or all of standard input. `None` if the user presses Ctrl-C.
async fn ask() -> io::Result<Option<String>> {
    if !io::stdin().is_terminal() {
        return snakepit_proto::text::read_from(io::stdin()).map(Some);
    }
    note!(
        "paste the connection string from `snakepit user add` and press Enter (input is hidden):"
    );
    // Without a handler, Ctrl-C would end the process while the terminal hides all input.
    let interrupted = interrupted();
    let _hidden = HiddenInput::begin()?;
    let (sender, line) = oneshot::channel();
    // After Ctrl-C, this thread still waits for a line. The process does not wait for it, as it would for a task.
    thread::spawn(move || {
        let mut text = String::new();
        sender.send(io::stdin().read_line(&mut text).map(|_| text))
    });
    tokio::select! {
        line = line => line.map_err(io::Error::other)?.map(Some),
        () = interrupted => Ok(None),
    }
}

/// The terminal does not show what the user types, until this is dropped.
struct HiddenInput {
    before: Termios,
}

impl HiddenInput {
    fn begin() -> io::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut hidden = before.clone();
        hidden.local_modes -= LocalModes::ECHO;
        tcsetattr(io::stdin(), OptionalActions::Flush, &hidden)?;
        Ok(Self { before })
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}

/// Write a file that only its owner can read. It takes the place of an earlier one when it is complete.
fn write(path: &Path, text: &str) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .map_err(file_error("write", path))?;
    }
    replace(path, format!("{text}\n").as_bytes(), Readers::Owner)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_login_works_in_all_folders() {
        let string = "snakepit://sp_a@a:1/?ca=src/main.rs";
        let expected = format!(
            "snakepit://sp_a@a:1/?ca={}/src/main.rs",
            env!("CARGO_MANIFEST_DIR")
        );
        let changed = with_whole_path(string, Some(Path::new("src/main.rs"))).unwrap();
        assert_eq!(changed, expected);
        let other = with_whole_path("snakepit://a:1", None).unwrap();
        assert_eq!(other, "snakepit://a:1");
    }

    #[test]
    fn only_the_owner_can_read_the_login() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(".config/snakepit/endpoints");
        for text in ["snakepit://a:1", "snakepit://b:1"] {
            write(&path, text).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), format!("{text}\n"));
            let mode = fs::metadata(&path).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
        let dir = path.parent().unwrap();
        assert_eq!(fs::read_dir(dir).unwrap().count(), 1);
    }
}
