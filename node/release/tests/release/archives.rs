//! What is packed, and which archives are accepted.

use std::os::unix::fs::{PermissionsExt as _, symlink};

use proptest::prelude::*;
use snakepit_release::{BYTES_MAX, digest, list, unpack};
use tar::EntryType;

use super::*;

#[test]
fn secrets_and_clutter_are_left_out() {
    let project = Project::new();
    project.write("../.gitignore", "*.py");
    project.write(".gitignore", "*.log");
    let header = "-----BEGIN PRIVATE KEY-----";
    project.write("account.json", format!("\"{header}\\n{}", "A".repeat(64)));
    project.write("tools.py", format!("HEADER = '{header}'"));
    for name in "a.log .env .env.example sub/.env.prod prod.env node.key .netrc .snakepit/a venv/pyvenv.cfg \
         sub/__pycache__/a.pyc c/cluster.json c/lock d/identity.json d/state/a data/a.csv ../outside"
        .split(' ')
    {
        project.write(name, "");
    }
    for (link, target) in [("copy", "data"), ("key", ".env"), ("out", "../outside")] {
        symlink(target, project.dir.join(link)).unwrap();
    }
    let listing = list(&project.dir).unwrap();
    let files: Vec<_> = listing.files.into_iter().map(|it| it.0).collect();
    let expected = ".env.example .gitignore copy/a.csv data/a.csv pyproject.toml tools.py";
    assert_eq!(files.join(" "), expected);
    let left_out: Vec<_> = listing.left_out.into_iter().map(|it| it.0).collect();
    let expected = ".env .netrc account.json c d key node.key out prod.env sub/.env.prod";
    assert_eq!(left_out.join(" "), expected);
}

#[test]
fn well_known_secret_files_are_left_out() {
    let project = Project::new();
    let secrets = ".docker/config.json .kube/config .npmrc .streamlit/secrets.toml a/credentials.json terraform.tfstate token.json";
    for name in secrets.split(' ').chain(["config.json"]) {
        project.write(name, r#"{"client_secret": "x"}"#);
    }
    project.write("credentials.json", "{}");
    let left_out = list(&project.dir).unwrap().left_out;
    let left_out: Vec<_> = left_out.into_iter().map(|it| it.0).collect();
    assert_eq!(left_out.join(" "), secrets);
}

#[test]
fn tracked_files_are_packed_and_ignored_ones_are_named() {
    let project = Project::new();
    project.write(".gitignore", "log*\n*_pb2.py\nbuild\nenv\n.env");
    let tracked = "logic.py logs/a.txt .env";
    let others = "a_pb2.py logs/b.txt login/c.py build/d.py env/pyvenv.cfg env/e.py";
    for name in tracked.split(' ').chain(others.split(' ')) {
        project.write(name, "");
    }
    for words in ["init".to_owned(), format!("add -f {tracked}")] {
        output(
            Command::new("git")
                .current_dir(&project.dir)
                .args(words.split(' ')),
        );
    }
    let listing = list(&project.dir).unwrap();
    let files: Vec<_> = listing.files.into_iter().map(|it| it.0).collect();
    assert_eq!(
        files.join(" "),
        ".gitignore logic.py logs/a.txt pyproject.toml"
    );
    let left_out: Vec<_> = listing.left_out.into_iter().map(|it| it.0).collect();
    assert_eq!(left_out.join(" "), ".env");
    assert_eq!(
        listing.ignored.join(" "),
        "a_pb2.py build/ login/ logs/b.txt"
    );
    assert_eq!(listing.untracked.join(" "), ".gitignore pyproject.toml");
}

#[tokio::test]
async fn include_and_exclude_override_git_but_secrets_must_be_named() {
    let project = Project::new();
    project.write(".gitignore", "models\n*.log\ncache");
    for name in
        "models/a/b.pkl models/c.bin data/.env data/test.key video/a.mp4 a.log cache/a".split(' ')
    {
        project.write(name, "");
    }
    git(&project.dir, "init");
    git(&project.dir, "add .gitignore video");
    project.manifest(
        "[tool.snakepit]\ninclude = ['*.pkl', 'data', './data/test.key']\nexclude = ['video/', '*.log']",
    );
    let bundle = project.pack(None).await.unwrap();
    let files: Vec<_> = bundle.listing.files.iter().map(|it| &*it.0).collect();
    assert_eq!(
        files.join(" "),
        ".gitignore data/test.key models/a/b.pkl pyproject.toml"
    );
    let warnings = bundle.listing.warnings(9);
    let warnings: Vec<_> = warnings
        .iter()
        .flat_map(|it| it.split(';').next())
        .collect();
    let expected = [
        "left out what may contain secrets: data/.env",
        "left out what Git ignores: cache/, models/c.bin",
    ];
    assert_eq!(warnings, expected);
    project.manifest("[tool.snakepit]\ninclude = ['typo']");
    assert_fails(project.pack(None).await, "`include` has typo");
    project.manifest("[tool.snakepit]\nexclude = 'video'");
    assert_fails(list(&project.dir), "must be lists of strings");
}

#[test]
fn submodules_must_be_checked_out() {
    let project = Project::new();
    let check = || list(&project.dir).unwrap().check_tracked();
    git(&project.dir, "init");
    git(&project.dir, "add .");
    for name in ["empty", "vendor/library"] {
        fs::create_dir_all(project.dir.join(name)).unwrap();
    }
    let link = format!("160000,{},vendor/library", "1".repeat(40));
    git(
        &project.dir,
        &format!("update-index --add --cacheinfo {link}"),
    );
    assert_fails(check(), "checked out: vendor/library");
    project.manifest("[tool.snakepit]\nexclude = ['vendor/library']");
    check().unwrap();
}

#[test]
fn untracked_files_must_be_chosen() {
    let project = Project::new();
    let check = || list(&project.dir).unwrap().check_tracked();
    for name in ["customers.csv", "new.py", "uv.lock"] {
        project.write(name, "");
    }
    check().unwrap();
    git(&project.dir, "init");
    // Git doesn't track the manifest yet, so the project's code is new too.
    assert_fails(check(), "forever: customers.csv");
    for setting in ["include", "exclude"] {
        project.manifest(&format!("[tool.snakepit]\n{setting} = ['*.csv']"));
        check().unwrap();
    }
    git(&project.dir, "add pyproject.toml");
    assert_fails(check(), "forever: new.py");
    git(&project.dir, "add new.py");
    check().unwrap();
}

#[test]
fn every_ignore_file_of_git_counts() {
    let Some(_) = dependencies::mirror() else {
        return;
    };
    let (project, home) = (Project::new(), std::env::var("HOME").unwrap());
    project.write(&format!("{home}/.config/git/ignore"), ".idea/");
    for name in [".idea/run.xml", "notes", "scratch"] {
        project.write(name, "");
    }
    assert_eq!(list(&project.dir).unwrap().ignored, [".idea/"]);
    git(project.root.path(), "init");
    project.write("../.git/info/exclude", "notes");
    assert_eq!(list(&project.dir).unwrap().ignored, [".idea/", "notes"]);
    project.write(&format!("{home}/mine"), "scratch\n.idea");
    git(&project.dir, "config core.excludesFile ~/mine");
    assert_eq!(
        list(&project.dir).unwrap().ignored,
        [".idea/", "notes", "scratch"]
    );
}

#[test]
fn urls_with_credentials_are_rejected() {
    for (name, url, is_secret) in [
        ("pyproject.toml", "https://ann:s3cret@a.invalid", true),
        (
            "uv.lock",
            "https://a.invalid/a.whl?X-Signature=s3cret",
            true,
        ),
        (
            "pyproject.toml",
            "postgresql://a:s3cret@localhost:5432/test",
            false,
        ),
        (
            "pyproject.toml",
            "postgresql://a:s3cret@localhost.invalid",
            true,
        ),
        ("uv.toml", "https://s3cret@a.invalid", true),
        (
            "lib/requirements-dev.txt",
            "git+https://s3cret:@a.invalid",
            true,
        ),
        ("requirements.txt", "https://ann:${TOKEN}@a.invalid", false),
        ("requirements.txt", "git+ssh://git@a.invalid/a@v1", false),
    ] {
        let project = Project::new();
        project.write(name, format!("\nurl = '{url}'"));
        match is_secret {
            true => assert_fails(list(&project.dir), &format!("{name}, line 2")),
            false => drop(list(&project.dir).unwrap()),
        }
    }
}

#[test]
fn secrets_are_found_in_any_encoding() {
    let project = Project::new();
    let key = format!("-----BEGIN PRIVATE KEY-----\n{}", "A".repeat(64));
    let utf_32 = Vec::from_iter(key.chars().flat_map(|it| u32::from(it).to_le_bytes()));
    for content in [
        from_powershell(&key),
        [b"notes\n", &from_powershell(&key)[2..]].concat(),
        // `openssl pkcs12` writes names in Latin-1.
        [b"friendlyName: M\xfcller\n", key.as_bytes()].concat(),
        utf_32,
    ] {
        project.write("key.txt", content);
        assert_eq!(list(&project.dir).unwrap().left_out[0].0, "key.txt");
    }
    let index = from_powershell("-i https://ann:s3cret@a.invalid\n");
    project.write("requirements.txt", &index);
    assert_fails(list(&project.dir), "line 1: a URL contains credentials");
    // `>>` appends UTF-16 even to a file in UTF-8.
    project.write("requirements.txt", [b"a==1\n", &index[2..]].concat());
    assert_fails(list(&project.dir), "line 2 contains a NUL byte");
}

#[tokio::test]
async fn an_unpacked_release_gives_the_same_bundle() {
    let project = Project::new();
    let script = format!("{}/é.sh", "long".repeat(50));
    project.write(&script, "true");
    fs::set_permissions(project.dir.join(&script), fs::Permissions::from_mode(0o700)).unwrap();
    let bundle = project.pack(None).await.unwrap();
    assert_eq!(inspect(&bundle.bytes).unwrap().settings_json, SETTINGS);
    let copy = project.root.path().join("copy");
    unpack(&bundle.bytes, &copy, "c0ffee", false).unwrap();
    assert_fails(unpack(&bundle.bytes, &copy, "c0ffee", false), "not empty");
    let mode = copy.join(script).metadata().unwrap().permissions().mode();
    assert_ne!(mode & 0o100, 0);
    let again = pack(&copy, None).await.unwrap();
    assert_eq!(digest(&again.bytes), digest(&bundle.bytes));
    assert_eq!((&*again.git_commit, again.is_dirty), ("c0ffee", false));
    fs::write(copy.join("new.py"), "").unwrap();
    assert!(pack(&copy, None).await.unwrap().is_dirty);
}

#[tokio::test]
async fn the_commit_is_recorded() {
    let project = Project::new();
    let git = |words: &str| {
        let mut git = Command::new("git");
        git.env("GIT_CONFIG_GLOBAL", "/dev/null");
        output(git.current_dir(&project.dir).args(words.split(' ')))
    };
    git("init");
    git("add .");
    git("-c user.name=a -c user.email=a@a.invalid commit -m a");
    for is_dirty in [false, true] {
        let bundle = project.pack(None).await.unwrap();
        assert_eq!(bundle.git_commit, git("rev-parse HEAD"));
        assert_eq!(bundle.is_dirty, is_dirty);
        project.write("new.py", "");
    }
}

#[tokio::test]
async fn a_large_project_names_its_largest_files() {
    let project = Project::new();
    let noise = format!("import os; open('model.bin', 'wb').write(os.urandom({BYTES_MAX}))");
    let mut python = Command::new(python());
    output(python.current_dir(&project.dir).args(["-c", &noise]));
    assert_fails(project.pack(None).await, "are:\n    16384 KiB  model.bin");
    let sparse = fs::File::create(project.dir.join("data.bin")).unwrap();
    sparse.set_len(1 << 40).unwrap();
    assert_fails(project.pack(None).await, "128 MiB");
}

/// A valid archive with these further entries, uncompressed.
fn tar(entries: &[(&str, EntryType)]) -> Vec<u8> {
    let own = [
        (".snakepit-release/requirements.txt", EntryType::Regular),
        (".snakepit-release/settings.json", EntryType::Regular),
    ];
    let mut tar = tar::Builder::new(Vec::new());
    for (path, kind) in own.iter().chain(entries) {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_entry_type(*kind);
        header.set_mode(0o644);
        header.set_size(1);
        header.set_cksum();
        tar.append(&header, &b"x"[..]).unwrap();
    }
    tar.into_inner().unwrap()
}

fn compressed(bytes: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(bytes, 1).unwrap()
}

#[test]
fn only_regular_files_inside_the_folder_are_accepted() {
    let check = |entries: &[_]| inspect(&compressed(&tar(entries)));
    let file = |path| (path, EntryType::Regular);
    check(&[file("a/b")]).unwrap();
    for path in ["/a", "../a", "a/../../b", "a//b", "./a", "a/.git/config"] {
        assert_fails(check(&[file(path)]), "is not allowed");
    }
    for kind in [EntryType::Symlink, EntryType::Link, EntryType::Fifo] {
        assert_fails(check(&[("a", kind)]), "not a regular file");
    }
    assert_fails(check(&[file("a"), file("a")]), "twice");
    assert_fails(check(&[file("a/b"), file("a")]), "a file and a folder");
    let zeros = compressed(&vec![0; 1 << 20]).repeat(200);
    assert_fails(inspect(&zeros), "too large unpacked");
}

proptest! {
    #[test]
    fn whatever_is_accepted_can_be_unpacked_in_its_folder(
        paths in prop::collection::vec("[ab./]{1,5}", 0..3),
        damage in prop::option::of(any::<(prop::sample::Index, u8)>()),
    ) {
        let entries: Vec<_> = paths.iter().map(|path| (&**path, EntryType::Regular)).collect();
        let mut bytes = tar(&entries);
        if let Some((index, byte)) = damage {
            *index.get_mut(&mut bytes) = byte;
        }
        let bytes = compressed(&bytes);
        if inspect(&bytes).is_ok() {
            let root = tempfile::tempdir().unwrap();
            unpack(&bytes, &root.path().join("out"), "", false).unwrap();
            prop_assert_eq!(root.path().read_dir().unwrap().count(), 1);
        }
    }
}

#[test]
fn a_failure_of_git_is_reported() {
    let project = Project::new();
    project.write(".gitignore", "*.pkl");
    project.write("model.pkl", "");
    assert_eq!(list(&project.dir).unwrap().git_error, None);
    git(&project.dir, "init");
    git(&project.dir, "add -f .");
    project.write(".git/config", "[broken");
    let warnings = list(&project.dir).unwrap().warnings(10).concat();
    assert!(
        warnings.contains(".git/config") && warnings.contains("model.pkl"),
        "{warnings}"
    );
}
