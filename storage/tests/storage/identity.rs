//! Tests of the identity and the lock of data directories.

use snakepit_storage::identity::{DataLock, IdentityError};
use snakepit_storage::{DataDir, Identity, LogStore, StateStore};

#[test]
fn an_identity_is_created_once() {
    let dir = tempfile::tempdir().unwrap();
    let error = Identity::open_or_create(dir.path(), 1, None).unwrap_err();
    assert!(matches!(error, IdentityError::NoClusterId(_)), "{error}");
    let created = Identity::open_or_create(dir.path(), 1, Some("a1b2")).unwrap();
    assert_eq!((created.cluster_id.as_str(), created.node_id), ("a1b2", 1));
    assert_eq!((created.incarnation.len(), created.starts), (32, 1));
    let reopened = Identity::open_or_create(dir.path(), 1, None).unwrap();
    assert_eq!(
        reopened,
        Identity {
            configured_id: 0,
            replaced_by: 0,
            starts: 2,
            ..created.clone()
        }
    );
    assert_eq!(Identity::read(dir.path()).unwrap(), Some(reopened));
    let other = tempfile::tempdir().unwrap();
    let other = Identity::open_or_create(other.path(), 1, Some("a1b2")).unwrap();
    assert_ne!(other.incarnation, created.incarnation);
}

#[test]
fn a_retired_directory_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    Identity::open_or_create(dir.path(), 3, Some("a1b2")).unwrap();
    Identity::retire(dir.path(), "it is an old copy").unwrap();
    let error = Identity::open_or_create(dir.path(), 3, None).unwrap_err();
    let error = error.to_string();
    assert!(
        error.contains("must not be used any more: it is an old copy"),
        "{error}"
    );
    assert!(error.contains("snakepit cluster replace 3"), "{error}");
}

#[test]
fn the_data_of_other_clusters_and_nodes_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    Identity::open_or_create(dir.path(), 1, Some("a1b2")).unwrap();
    let error = Identity::open_or_create(dir.path(), 1, Some("c3d4"))
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("belongs to cluster a1b2, this node is configured for c3d4; hint:"),
        "{error}"
    );
    let error = Identity::open_or_create(dir.path(), 2, Some("a1b2"))
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("belongs to node 1, this node is configured as 2; hint:"),
        "{error}"
    );
}

#[test]
fn unknown_formats_and_damage_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = DataDir::new(dir.path()).identity();
    std::fs::write(&path, r#"{"format_version": 9, "whatever": true}"#).unwrap();
    let error = Identity::open_or_create(dir.path(), 1, Some("a")).unwrap_err();
    assert!(
        matches!(error, IdentityError::UnknownFormat { version: 9, .. }),
        "{error}"
    );
    std::fs::write(&path, "{").unwrap();
    let error = Identity::open_or_create(dir.path(), 1, Some("a")).unwrap_err();
    assert!(matches!(error, IdentityError::Unreadable { .. }), "{error}");
    std::fs::remove_file(&path).unwrap();
    drop(LogStore::open(dir.path()).unwrap());
    let error = Identity::open_or_create(dir.path(), 1, Some("a")).unwrap_err();
    assert!(error.to_string().contains("identity.json"), "{error}");
}

#[test]
fn a_directory_is_locked() {
    let dir = tempfile::tempdir().unwrap();
    let lock = DataLock::acquire(dir.path()).unwrap();
    let error = DataLock::acquire(dir.path()).unwrap_err();
    assert!(matches!(error, IdentityError::InUse { .. }), "{error}");
    drop(StateStore::open(dir.path()).unwrap());
    let error = StateStore::open_read_only(dir.path()).err().unwrap();
    assert_eq!(error.kind(), std::io::ErrorKind::ResourceBusy);
    drop(lock);
    let reader = StateStore::open_read_only(dir.path()).unwrap();
    assert!(DataLock::acquire(dir.path()).is_err());
    drop(reader);
    DataLock::acquire(dir.path()).unwrap();
}
