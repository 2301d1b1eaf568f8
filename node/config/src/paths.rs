//! Expands a leading `~` or `$HOME` in paths, because no shell does that for settings files.

use std::path::{Path, PathBuf};

use snakepit_pool::PoolSettings;

use crate::Settings;

impl Settings {
    /// Expands the home directory in all path settings.
    pub(crate) fn expand_home(&mut self) {
        for path in [
            &mut self.node.data_dir,
            &mut self.node.key,
            &mut self.listen.certificate,
            &mut self.listen.certificate_key,
            &mut self.audit.archive_dir,
            &mut self.audit.checkpoint_dir,
            &mut self.audit.signing_key,
        ] {
            *path = expand_home(std::mem::take(path));
        }
        self.pools.iter_mut().for_each(expand_home_in_pool);
    }
}

/// Expands the home directory in a pool's path settings.
pub(crate) fn expand_home_in_pool(pool: &mut PoolSettings) {
    for path in [
        &mut pool.python,
        &mut pool.venv,
        &mut pool.cwd,
        &mut pool.env_file,
    ] {
        if let Some(expanded) = expanded(path) {
            *path = expanded;
        }
    }
}

/// Replaces a leading `~` or `$HOME` with the home directory.
pub fn expand_home(path: PathBuf) -> PathBuf {
    let expanded = path.to_str().and_then(expanded);
    expanded.map_or(path, PathBuf::from)
}

/// Returns the expanded path, or `None` if it should stay unchanged.
fn expanded(path: &str) -> Option<String> {
    let rest = ["~", "$HOME", "${HOME}"]
        .iter()
        .find_map(|home| path.strip_prefix(home))?;
    // Older releases created folders literally named `~` or `$HOME`, and their data must still be found.
    if !(rest.is_empty() || rest.starts_with('/')) || Path::new(path).exists() {
        return None;
    }
    let home: PathBuf = std::env::home_dir().filter(|home| home.is_absolute())?;
    Some(format!("{}{rest}", home.to_str()?))
}
