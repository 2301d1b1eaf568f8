//! Decides which files of a project are packed. The log keeps them forever, so secrets must stay out.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use snakepit_report::format::first_names;
use snakepit_report::{Error, Result, failed};

use crate::archive::{FILES_MAX, File, Files, MANIFEST, NAMES_SHOWN, OWN_FOLDER, SOURCE_BYTES_MAX};
use crate::selection::{Patterns, Selection};
use crate::{credentials, git};

/// Names that are left out without a word.
const CLUTTER: [&str; 7] = [
    ".git",
    ".snakepit",
    OWN_FOLDER,
    ".venv",
    "__pycache__",
    "node_modules",
    ".DS_Store",
];
/// A folder with one of these is a Python environment or a cache.
const CACHE_MARKERS: [&str; 3] = ["pyvenv.cfg", "conda-meta", "CACHEDIR.TAG"];
/// The entries that identify a local cluster, and a node's data directory.
const CLUSTER_MARKERS: [[&str; 2]; 2] = [["cluster.json", "lock"], ["identity.json", "state"]];
/// The last parts of paths.
const CREDENTIALS: [&str; 24] = [
    ".ssh",
    ".aws",
    ".gnupg",
    ".netrc",
    ".npmrc",
    ".pgpass",
    ".pypirc",
    ".git-credentials",
    ".kube/config",
    ".docker/config.json",
    "secrets.toml",
    "secrets.yaml",
    "secrets.yml",
    "secrets.json",
    ".secrets",
    ".secrets.toml",
    ".azure",
    ".config/gcloud",
    ".boto",
    ".s3cfg",
    ".htpasswd",
    ".vault-token",
    "kubeconfig",
    "kaggle.json",
];
const KEY_ENDINGS: [&str; 7] = [".key", ".p12", ".pfx", ".jks", ".ppk", ".keystore", ".kdbx"];
const STATE_ENDINGS: [&str; 2] = [".tfstate", ".tfstate.backup"];
/// JSON files with these names are left out if they have one of these fields.
const OAUTH_NAMES: [&str; 3] = ["credentials", "client_secret", "token.json"];
const OAUTH_FIELDS: [&str; 3] = ["\"private_key\"", "\"client_secret\"", "\"refresh_token\""];
const EXAMPLE_ENDINGS: [&str; 3] = ["example", "sample", "template"];
/// Larger files are not searched for private keys.
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;
/// Files that are deployed even if Git doesn't track them. Tools often generate them.
const BUILD_FILES: [&str; 7] = [
    MANIFEST,
    "uv.lock",
    "poetry.lock",
    "pylock.toml",
    "requirements.txt",
    ".python-version",
    ".gitignore",
];
/// The same for the files that `snakepit init` writes, as long as Git doesn't track the manifest.
const NEW_PROJECT_ENDINGS: [&str; 5] = [".py", ".jsx", "index.html", "package.json", "README.md"];
const LARGEST_SHOWN: usize = 5;

/// What a project's bundle contains. Paths are relative to the project, and sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The files, and their sizes in bytes.
    pub files: Vec<(String, u64)>,
    /// What was left out but may be missed, and why.
    pub left_out: Vec<(String, &'static str)>,
    /// What was left out because Git ignores it. Folders end in `/`.
    pub ignored: Vec<String>,
    /// The files that Git doesn't track and `include` doesn't ask for.
    pub untracked: Vec<String>,
    /// Why Git couldn't list the tracked files, although there is a repository.
    pub git_error: Option<String>,
    /// Whether `include` adds a file that Git doesn't track.
    pub(crate) includes_untracked: bool,
    /// The submodules that aren't checked out.
    pub(crate) empty_submodules: Vec<String>,
}

impl Listing {
    /// What may surprise the user, with at most this many names in each line.
    pub fn warnings(&self, names_max: usize) -> Vec<String> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (path, reason) in &self.left_out {
            groups.entry(*reason).or_default().push(path.clone());
        }
        let groups = groups
            .iter()
            .map(|(reason, paths)| (format!("left out what {reason}"), paths, ""));
        let ignored = match &self.git_error {
            Some(error) => (
                format!(
                    "Git failed ({error}), so whatever matches an ignore rule is left out, even if it is tracked"
                ),
                &self.ignored,
                "; hint: make `git status` work here, or list it in `include` or `exclude` in [tool.snakepit]",
            ),
            None => (
                "left out what Git ignores".into(),
                &self.ignored,
                "; hint: list it in `include` or `exclude` in [tool.snakepit]",
            ),
        };
        let all = groups
            .chain([ignored])
            .filter(|(_, paths, _)| !paths.is_empty());
        all.map(|(what, paths, hint)| format!("{what}: {}{hint}", first_names(paths, names_max)))
            .collect()
    }

    /// Fail if the release would contain a file that nobody has chosen, by adding it to Git or to `include`, or if it
    /// would lack the files of a submodule.
    pub fn check_tracked(&self) -> Result {
        if !self.empty_submodules.is_empty() {
            let names = first_names(&self.empty_submodules, NAMES_SHOWN);
            return Err(failed!("the release would lack Git submodules that aren't checked out: {names}")
                .hint("run `git submodule update --init --recursive`, or list them in `exclude` in [tool.snakepit]"));
        }
        // A project that is new in its repository has only untracked code.
        let is_new = self.untracked.iter().any(|path| path == MANIFEST);
        let is_expected = |path: &String| {
            BUILD_FILES.contains(&&**path)
                || (is_new && NEW_PROJECT_ENDINGS.iter().any(|it| path.ends_with(it)))
        };
        let mut unchosen = self.untracked.clone();
        unchosen.retain(|path| !is_expected(path));
        if unchosen.is_empty() {
            return Ok(());
        }
        let names = first_names(&unchosen, NAMES_SHOWN);
        Err(failed!("the release would contain what Git doesn't track, and the event log would keep it forever: {names}")
            .hint("run `git add` for the files to deploy, and ignore the others; or list them in `include` or `exclude` in [tool.snakepit]"))
    }

    pub(crate) fn too_large(&self, limit: &str) -> Error {
        let mut files: Vec<_> = self.files.iter().collect();
        files.sort_by_key(|(_, size)| Reverse(*size));
        let line = |(path, size): &(String, u64)| format!("\n{:>9} KiB  {path}", size >> 10);
        let largest: String = files.into_iter().take(LARGEST_SHOWN).map(line).collect();
        failed!("the project exceeds the limit of {limit}; its largest files are:{largest}")
            .hint("list files in `exclude` in [tool.snakepit]; models and data sets belong on a hub or a volume")
    }
}

/// The search of one folder of a release.
struct Walk<'a> {
    dir: &'a Path,
    /// The path of `dir` in the release.
    prefix: &'a str,
    selection: &'a Selection,
    include: Patterns,
    exclude: Patterns,
    /// The files that Git tracks, and their folders. Ignore rules don't apply to them. `None` outside a repository.
    tracked: Option<BTreeSet<PathBuf>>,
    /// False for a release that was unpacked outside a repository, although its files count as tracked.
    is_in_repository: bool,
    unignored: BTreeSet<PathBuf>,
    links: Vec<PathBuf>,
    listing: &'a mut Listing,
}

impl Listing {
    /// Add the files at or below `dir`, which is canonical, under the path `prefix`. `unpacked` are files that count as
    /// tracked. Fails if a file has a URL with credentials for a dependency.
    pub(crate) fn add(
        &mut self,
        dir: &Path,
        prefix: &str,
        selection: &Selection,
        unpacked: &[String],
    ) -> Result {
        if let Some(file) = dir.metadata().ok().filter(fs::Metadata::is_file) {
            self.files.push((prefix.to_owned(), file.len()));
            return Ok(());
        }
        let tracked = git::files(dir, "--recurse-submodules");
        if let Err(error) = &tracked
            && unpacked.is_empty()
            && git::root(dir).is_some()
        {
            self.git_error = Some(error.clone());
        }
        let is_in_repository = tracked.is_ok();
        let mut tracked = tracked.ok();
        for name in unpacked {
            tracked.get_or_insert_default().insert(dir.join(name));
        }
        let mut walk = Walk {
            dir,
            prefix,
            selection,
            include: Patterns::new(&selection.include)?,
            exclude: Patterns::new(&selection.exclude)?,
            tracked: tracked.map(|files| {
                files
                    .iter()
                    .flat_map(|it| it.ancestors())
                    .map(Path::to_owned)
                    .collect()
            }),
            is_in_repository,
            unignored: unignored(dir),
            links: Vec::new(),
            listing: self,
        };
        walk.visit(dir)?;
        walk.copy_links()?;
        self.files.sort();
        self.files.dedup();
        self.left_out.sort();
        Ok(())
    }
}

impl Walk<'_> {
    fn visit(&mut self, folder: &Path) -> Result {
        let entries = fs::read_dir(folder).and_then(Iterator::collect::<std::io::Result<Vec<_>>>);
        let mut entries = entries.map_err(Error::file("read", folder))?;
        entries.sort_by_key(fs::DirEntry::file_name);
        entries
            .iter()
            .try_for_each(|entry| self.consider(&entry.path()))
    }

    fn consider(&mut self, path: &Path) -> Result {
        let metadata = path.symlink_metadata().map_err(Error::file("read", path))?;
        let (name, is_dir) = (self.name(path), metadata.is_dir());
        let base = name.rsplit('/').next().unwrap_or_default();
        let is_tracked = self.tracked.as_ref().map(|it| it.contains(path));
        let is_included = self.include.matches(&name, is_dir);
        let is_ignored = !is_included && is_tracked != Some(true) && !self.unignored.contains(path);
        let is_named = self.selection.names(&name);
        let secrecy = || secrecy(path, &base.to_ascii_lowercase()).filter(|_| !is_named);
        if self.exclude.matches(&name, is_dir) {
            return Ok(());
        } else if is_clutter(path, base) {
            let note = (name.clone(), "is generated, although Git tracks it");
            self.listing
                .left_out
                .extend((is_tracked == Some(true)).then_some(note));
        } else if is_ignored && name != ".env" {
            let (files, ignored) = (self.listing.files.len(), self.listing.ignored.len());
            if is_dir
                && !self.selection.include.is_empty()
                && secrecy().is_none()
                && path.read_dir().is_ok()
            {
                self.visit(path)?;
            }
            if self.listing.files.len() == files {
                self.listing.ignored.truncate(ignored);
                self.listing
                    .ignored
                    .push(format!("{name}{}", if is_dir { "/" } else { "" }));
            }
        } else if let Some(reason) = secrecy() {
            self.listing.left_out.push((name, reason));
        } else if is_dir && git::is_empty_submodule(path) {
            self.listing.empty_submodules.push(name);
        } else if is_dir {
            self.visit(path)?;
        } else if path
            .strip_prefix(self.dir)
            .ok()
            .and_then(Path::to_str)
            .is_none()
        {
            return Err(failed!("the name {} is not UTF-8", path.display())
                .hint("rename it, or ignore it in Git"));
        } else if metadata.is_symlink() {
            self.links.push(path.to_owned());
        } else if metadata.is_file() {
            if !is_named {
                credentials::check_file(path)?;
            }
            match (is_tracked, is_included) {
                (Some(false), true) => self.listing.includes_untracked = true,
                (Some(false), false) if self.is_in_repository => {
                    self.listing.untracked.push(name.clone())
                }
                _ => {}
            }
            self.listing.files.push((name, metadata.len()));
        }
        Ok(())
    }

    /// A link becomes a copy of the packed files that it points to.
    fn copy_links(&mut self) -> Result {
        let mut copies = Vec::new();
        for link in &self.links {
            let (name, count) = (self.name(link), copies.len());
            let target = link
                .canonicalize()
                .ok()
                .filter(|it| it.starts_with(self.dir));
            if let Some(target) = target.map(|target| self.name(&target)) {
                credentials::check_file(link)?;
                copies.extend(self.listing.files.iter().filter_map(|(path, size)| {
                    let rest = path.strip_prefix(&target)?;
                    (rest.is_empty() || rest.starts_with('/'))
                        .then(|| (format!("{name}{rest}"), *size))
                }));
            }
            if copies.len() == count {
                self.listing
                    .left_out
                    .push((name, "links to something that is not packed"));
            }
        }
        self.listing.files.extend(copies);
        Ok(())
    }

    /// The path in the release.
    fn name(&self, path: &Path) -> String {
        let relative = path.strip_prefix(self.dir).unwrap_or(path);
        Path::new(self.prefix).join(relative).display().to_string()
    }
}

/// The files and folders that no ignore rule matches.
pub(crate) fn unignored(dir: &Path) -> BTreeSet<PathBuf> {
    // The `.gitignore` files of parent folders only count up to the root of a repository.
    let is_in_git = git::root(dir).is_some();
    // Only Git knows all places that can set `core.excludesFile`.
    let ignored = git::files(dir, "--others --ignored --exclude-standard --directory");
    let ignored = ignored.unwrap_or_default();
    let mut walk = ignore::WalkBuilder::new(dir);
    walk.hidden(false)
        .ignore(false)
        .current_dir(git::root(dir).unwrap_or(dir));
    walk.require_git(is_in_git).parents(is_in_git);
    walk.filter_entry(move |it| {
        !ignored.contains(it.path()) && !is_clutter(it.path(), &it.file_name().to_string_lossy())
    });
    walk.build()
        .flatten()
        .map(ignore::DirEntry::into_path)
        .collect()
}

/// Read the listed files. `locate` returns where each one is.
pub(crate) fn read(listing: &Listing, locate: impl Fn(&str) -> PathBuf) -> Result<Files> {
    let size: u64 = listing.files.iter().map(|(_, size)| size).sum();
    if size > SOURCE_BYTES_MAX {
        return Err(listing.too_large(&format!("{} MiB", SOURCE_BYTES_MAX >> 20)));
    } else if listing.files.len() > FILES_MAX {
        return Err(listing.too_large(&format!("{FILES_MAX} files")));
    } else if !listing.files.iter().any(|(path, _)| path == MANIFEST) {
        return Err(failed!("{MANIFEST} is missing, or would not be packed")
            .hint("check that it has no private key, and that neither `exclude` nor a .gitignore matches it"));
    }
    let files = listing.files.iter().map(|(name, _)| {
        let path = locate(name);
        let file = File {
            bytes: fs::read(&path).map_err(Error::file("read", &path))?,
            is_executable: path.metadata().is_ok_and(|it| it.mode() & 0o100 != 0),
        };
        Ok((name.clone(), file))
    });
    files.collect()
}

fn is_clutter(path: &Path, name: &str) -> bool {
    CLUTTER.contains(&name)
        || name.ends_with(".egg-info")
        || CACHE_MARKERS.iter().any(|it| path.join(it).exists())
}

/// Why a file or folder must not enter the log.
fn secrecy(path: &Path, name: &str) -> Option<&'static str> {
    let has = |names: &[&str; 2]| names.iter().all(|name| path.join(name).exists());
    let ends_with = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));
    let is_events = name.starts_with("events-") && name.ends_with(".segment");
    if (name.starts_with(".env") || name.ends_with(".env")) && !ends_with(&EXAMPLE_ENDINGS) {
        Some("may contain secrets")
    } else if CREDENTIALS
        .iter()
        .any(|it| path.with_file_name(name).ends_with(it))
        || ends_with(&STATE_ENDINGS)
        || (name.ends_with(".json")
            && OAUTH_NAMES.iter().any(|it| name.starts_with(it))
            && has_secret_field(path))
    {
        Some("contains credentials")
    } else if ends_with(&KEY_ENDINGS) || has_private_key(path) {
        Some("contains a private key")
    } else if is_events || CLUSTER_MARKERS.iter().any(has) {
        Some("contains a cluster's data")
    } else {
        None
    }
}

/// The ASCII in a file, for a search for secrets. A file needn't be valid text to hold one, so this doesn't decode it.
/// Skipping NULs also finds secrets in UTF-16 and UTF-32, even if they were appended to a file in another encoding.
fn text_to_search(path: &Path) -> String {
    let mut bytes = fs::read(path).unwrap_or_default();
    bytes.retain(|byte| *byte != 0);
    String::from_utf8_lossy(&bytes).into_owned()
}

fn has_secret_field(path: &Path) -> bool {
    let text = path.is_file().then(|| text_to_search(path));
    text.is_some_and(|it| OAUTH_FIELDS.iter().any(|field| it.contains(field)))
}

/// Finds keys in PEM format, also inside JSON or code. A header without a key doesn't count.
fn has_private_key(path: &Path) -> bool {
    let is_small = |file: fs::Metadata| file.is_file() && file.len() <= KEY_FILE_BYTES_MAX;
    if !path.metadata().is_ok_and(is_small) {
        return false;
    }
    let text = text_to_search(path);
    text.split("-----BEGIN ").skip(1).any(|block| {
        let mut parts = block.split("-----");
        let (label, body) = (parts.next().unwrap_or(""), parts.next().unwrap_or(""));
        let mut words = body.split(|it: char| !it.is_ascii_alphanumeric() && !"+/".contains(it));
        label.contains("PRIVATE KEY") && words.any(|word| word.len() >= 60)
    })
}
