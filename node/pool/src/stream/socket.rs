//! The node's Unix sockets for its workers and their callbacks.

use std::fs;
use std::io;
use std::os::unix::fs::{
    DirBuilderExt as _, FileTypeExt as _, MetadataExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};
use std::pin::Pin;

use tokio::net::{UnixListener, UnixStream};
use tokio_stream::wrappers::UnixListenerStream;
use tokio_stream::{Stream, StreamExt as _};

use crate::process::descendants::is_descendant;

/// Maximum length of a socket path, in bytes. The kernel allows 107.
pub const PATH_BYTES_MAX: usize = 100;
/// The socket's file name.
const NAME: &str = "worker.sock";

/// The path of the node's socket: in its data folder, or, if that path would be too long, in a private folder
/// under `/run` or the folder for temporary files, whose name contains a hash of the data folder.
pub fn socket_path(data_dir: &Path) -> io::Result<PathBuf> {
    let data_dir = std::path::absolute(data_dir)?;
    let path = data_dir.join(NAME);
    if fits(&path) {
        return Ok(path);
    }
    let hash = blake3::hash(data_dir.as_os_str().as_encoded_bytes()).to_hex();
    let folder = format!(
        "snakepit-{}-{}",
        rustix::process::geteuid().as_raw(),
        &hash[..16]
    );
    let mut last_error = io::Error::other("its path is too long");
    for parent in [
        PathBuf::from("/run"),
        std::env::temp_dir(),
        PathBuf::from("/tmp"),
    ] {
        let path = parent.join(&folder).join(NAME);
        if !fits(&path) {
            continue;
        }
        match private_folder(&parent.join(&folder)) {
            Ok(()) => return Ok(path),
            Err(error) => last_error = error,
        }
    }
    Err(io::Error::new(
        last_error.kind(),
        format!(
            "cannot create the workers' socket: {last_error}; hint: use a data directory with a shorter path"
        ),
    ))
}

fn fits(path: &Path) -> bool {
    path.as_os_str().len() <= PATH_BYTES_MAX
}

/// Create a folder that only this user can access, or check that it is one.
fn private_folder(path: &Path) -> io::Result<()> {
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let metadata = fs::symlink_metadata(path)?;
    let is_owned = metadata.is_dir() && metadata.uid() == rustix::process::geteuid().as_raw();
    if !is_owned || metadata.mode() & 0o077 != 0 {
        let text = format!("{} can be accessed by other users", path.display());
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
    }
    Ok(())
}

/// Connections of processes that this process started, directly or indirectly.
pub type OwnProcesses = Pin<Box<dyn Stream<Item = io::Result<UnixStream>> + Send>>;

/// Listen on a Unix socket that only this user can access (mode 0600). Connections are accepted only from descendants
/// of this process. Replaces a socket that an earlier node left, but no other file. Must be called in a runtime.
pub fn listen_unix(path: &Path) -> io::Result<OwnProcesses> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if !metadata.file_type().is_socket() => {
            let text = format!(
                "{} exists and is not a socket; hint: move it",
                path.display()
            );
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
        _ => {}
    }
    // Use a temporary name until the permissions are set.
    let temporary = path.with_extension("new");
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(&temporary)?;
    fs::set_permissions(&temporary, fs::Permissions::from_mode(0o600))?;
    fs::rename(&temporary, path)?;
    let connections = UnixListenerStream::new(listener);
    Ok(Box::pin(connections.filter(|accepted| {
        accepted.as_ref().map_or(true, is_own_process)
    })))
}

fn is_own_process(stream: &UnixStream) -> bool {
    let pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
    let is_own = pid.is_some_and(is_descendant);
    if !is_own {
        tracing::warn!(
            ?pid,
            "connection refused: the process is not a worker of this node"
        );
    }
    is_own
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_folder_gets_a_short_socket_path() {
        let short = socket_path(Path::new("/srv/snakepit")).unwrap();
        assert_eq!(short, Path::new("/srv/snakepit/worker.sock"));
        let folder = format!("/srv/{}", "x".repeat(200));
        let long = socket_path(Path::new(&folder)).unwrap();
        assert!(fits(&long));
        assert_eq!(long, socket_path(Path::new(&folder)).unwrap());
        fs::remove_dir(long.parent().unwrap()).unwrap();
    }

    #[tokio::test]
    async fn only_this_user_can_connect_and_old_sockets_are_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(NAME);
        for _ in 0..2 {
            let _listener = listen_unix(&path).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        }
        fs::remove_file(&path).unwrap();
        fs::write(&path, "data").unwrap();
        assert!(listen_unix(&path).is_err());
    }
}
