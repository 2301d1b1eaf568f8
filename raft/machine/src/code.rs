//! Code identity: which code a worker runs.
//!
//! Commands can get no new fields, so their `worker` strings carry the identity as a suffix, which is split off when
//! an event is made. No entry before version 11 has the suffix, so the split needs no check of the version.

use crate::ID_BYTES_MAX;

/// Number of hexadecimal digits in a code identity.
pub const CODE_DIGITS: usize = 12;
/// Nodes choose the end of every worker id, so none ends with this.
const MARK: char = '\0';

/// Whether a text is a code identity.
pub fn is_code(text: &str) -> bool {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    text.len() == CODE_DIGITS && text.bytes().all(is_digit)
}

/// A worker, and the code with which it runs a tool. Unknown parts are empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkerLabel<'a> {
    /// The worker's id.
    pub worker: &'a str,
    /// Its code identity.
    pub code: &'a str,
    /// The version that it declares for the tool.
    pub tool_version: &'a str,
}

impl<'a> WorkerLabel<'a> {
    /// Read the result of [`Self::encode`], or a plain worker id.
    pub fn parse(label: &'a str) -> Self {
        let parts = || {
            let (rest, tool_version) = label.strip_suffix(MARK)?.rsplit_once(MARK)?;
            let (worker, code) = rest.rsplit_once(MARK)?;
            Some((worker, code, tool_version))
        };
        let (worker, code, tool_version) = parts().unwrap_or((label, "", ""));
        Self {
            worker,
            code,
            tool_version,
        }
    }

    /// The text for the `worker` of a command. Drops an invalid code, and shortens a version that is too long.
    pub fn encode(self) -> String {
        let code = if is_code(self.code) { self.code } else { "" };
        let version = self.tool_version.split(MARK).next().unwrap_or_default();
        let version = &version[..version.floor_char_boundary(ID_BYTES_MAX)];
        match (code, version) {
            ("", "") => self.worker.to_owned(),
            _ => [self.worker, "\0", code, "\0", version, "\0"].concat(),
        }
    }
}
