//! A node's installed releases.
//!
//! ```text
//! releases/DIGEST/source           the workers' directory
//! releases/DIGEST/metadata         the project's name, version, entry points and scripts
//! releases/DIGEST/installed.json   written last
//! environments/KEY.RANDOM          an environment; it cannot move, because its scripts contain its path
//! environments/KEY                 a link to it, created last
//! downloads                        uv's cache, whose files the environments share as hard links
//! ```

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use snakepit_proto::files::{self, Readers};
use snakepit_proto::hex;
use snakepit_report::{Error, Result};
use tokio::sync::{Mutex as Claim, RwLock};

use crate::archive::{Archive, MANIFEST};
use crate::environment::{self, Plan};
use crate::{Digest, Runtime, digest, disk, fingerprint, lock, metadata};

const RELEASES: &str = "releases";
const ENVIRONMENTS: &str = "environments";
const DOWNLOADS: &str = "downloads";
const RECORD: &str = "installed.json";
const SOURCE: &str = "source";
const METADATA: &str = "metadata";
/// Maximum size of the downloads that no environment uses.
const DOWNLOADS_BYTES_MAX: u64 = 1 << 30;
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// More than uv writes between two checks.
const SPACE_MARGIN_BYTES: u64 = 128 << 20;
const BLOCK_BYTES: u64 = 4096;

/// Where and how the workers of a release run.
#[derive(Clone, Debug, PartialEq)]
pub struct Installed {
    /// Their working directory.
    pub source: PathBuf,
    /// Their virtual environment.
    pub venv: PathBuf,
    /// Variables that override those in the pool's settings.
    pub env: BTreeMap<String, String>,
    /// Where the environment differs from the release's lock.
    pub warnings: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Record {
    /// The key of the environment.
    environment: String,
    /// Whether the adapter is in the folder `src`.
    has_src: bool,
    /// `PYTHONPATH` in the pool's settings.
    python_path: String,
    files: Vec<String>,
    /// Shows whether a tool has changed one of the files.
    stamp: String,
    #[serde(default)]
    warnings: Vec<String>,
}

/// A node's installed releases. Only one `Cache` may use a folder at a time.
#[derive(Debug)]
pub struct Cache {
    dir: PathBuf,
    disk_reserve_bytes: u64,
    /// Locks for the releases and environments that are being installed or deleted.
    claims: Mutex<BTreeMap<String, Weak<Claim<()>>>>,
    /// Shared while uv runs.
    downloads: RwLock<()>,
}

impl Cache {
    /// A cache in this folder, which is created when it is needed. Installations leave the reserve free.
    pub fn new(dir: PathBuf, disk_reserve_bytes: u64) -> Self {
        Self {
            dir: std::path::absolute(&dir).unwrap_or(dir),
            disk_reserve_bytes,
            claims: Mutex::default(),
            downloads: RwLock::default(),
        }
    }

    /// A finished installation for this runtime, unless a tool has changed its source files. Blocks for one `stat` per file.
    pub fn find(&self, digest: &Digest, runtime: &Runtime) -> Option<Installed> {
        let release = self.dir.join(RELEASES).join(hex(digest));
        let record = Record::read(&release)?;
        let venv = finished(&self.dir.join(ENVIRONMENTS).join(&record.environment))?;
        let is_intact = stamp(&release, &record.files) == record.stamp;
        (is_intact && environment::has_runtime(&venv, runtime))
            .then(|| record.installed(&release, venv))
    }

    /// Install a bundle, or repair its installation. Dropping the future stops uv.
    pub async fn install(&self, bytes: Vec<u8>, runtime: &Runtime) -> Result<Installed> {
        let (dir, runtime) = (self.dir.clone(), Arc::new(runtime.clone()));
        let (reserve, interpreter) = (self.disk_reserve_bytes, runtime.clone());
        let (name, archive, locked, fallback) = blocking(move || {
            let archive = Archive::decode(&bytes)?;
            let manifest = lock::table(&archive.source, MANIFEST);
            let required = manifest["project"]["requires-python"].as_str();
            // A stored release may have a range that is not PEP 440. It must still install.
            let required = required.filter(|it| crate::versions::specifiers(it).is_some());
            lock::check_python(required.unwrap_or_default(), &interpreter.python_version)?;
            let locked = Plan::new(&archive, &interpreter, &dir, &[]);
            let fallback = Plan::new(
                &archive,
                &interpreter,
                &dir,
                &interpreter.indirect_requirements,
            );
            Ok((hex(&digest(&bytes)), Arc::new(archive), locked, fallback))
        })
        .await?;
        let release = self.dir.join(RELEASES).join(&name);
        let release_claim = self.claim(&name).lock_owned().await;
        let plan = self
            .choose_plan(locked, fallback, &archive, &runtime)
            .await?;
        let claims = (release_claim, self.claim(&plan.key).lock_owned().await);
        let venv = self.environment(&plan, &archive, &runtime).await?;
        blocking(move || {
            // This continues if the future is dropped.
            let _claims = claims;
            if !environment::has_runtime(&venv, &runtime) {
                environment::link_runtime(&venv, &runtime).map_err(Error::file("write", &venv))?;
            }
            write_source(&archive, &release, reserve)?;
            for (path, file) in metadata::files(&archive) {
                file.write(&release, &format!("{METADATA}/{path}"))?;
            }
            let record = Record::new(&archive, &release, plan);
            record
                .write(&release)
                .map_err(Error::file("write", &release))?;
            Ok(record.installed(&release, venv))
        })
        .await
    }

    /// Keep the locked versions, unless they break the runtime. A pin that is older than a package asks for often works.
    async fn choose_plan(
        &self,
        locked: Plan,
        fallback: Plan,
        archive: &Arc<Archive>,
        runtime: &Arc<Runtime>,
    ) -> Result<Plan> {
        if fallback.key == locked.key {
            return Ok(locked);
        }
        // If this exists, the same pins have already failed the check.
        let link = self.dir.join(ENVIRONMENTS).join(&fallback.key);
        if blocking(move || Ok(finished(&link))).await?.is_some() {
            return Ok(fallback);
        }
        let claim = self.claim(&locked.key).lock_owned().await;
        let venv = self.environment(&locked, archive, runtime).await?;
        let runtime = runtime.clone();
        let (venv, _claim) = blocking(move || {
            environment::link_runtime(&venv, &runtime).map_err(Error::file("write", &venv))?;
            Ok((venv, claim))
        })
        .await?;
        Ok(match environment::can_import_runtime(&venv).await {
            true => locked,
            false => fallback,
        })
    }

    /// Find or build an environment.
    async fn environment(
        &self,
        plan: &Plan,
        archive: &Arc<Archive>,
        runtime: &Arc<Runtime>,
    ) -> Result<PathBuf> {
        let link = self.dir.join(ENVIRONMENTS).join(&plan.key);
        let found = link.clone();
        if let Some(venv) = blocking(move || Ok(finished(&found))).await? {
            return Ok(venv);
        }
        // A uv that has outlived its node may still write to the folder of an earlier attempt.
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        let venv = link.with_extension(format!("{:x}", now.as_nanos()));
        let (scratch, reserve) = (venv.join("scratch"), self.disk_reserve_bytes);
        let source = plan.needs_source.then(|| archive.clone());
        let owned = (venv.clone(), scratch.clone(), runtime.clone());
        let build = async {
            blocking(move || {
                let (venv, scratch, runtime) = owned;
                fs::create_dir_all(&scratch).map_err(Error::file("create", &scratch))?;
                disk::require_space(&venv, reserve)?;
                environment::create(&venv, &runtime).map_err(Error::file("create", &venv))?;
                source.map_or(Ok(()), |it| write_source(&it, &scratch, reserve))
            })
            .await?;
            let (_shared, downloads) = (self.downloads.read().await, self.dir.join(DOWNLOADS));
            tokio::select! {
                biased;
                installed = plan.install(&venv, &scratch, &downloads, runtime) => installed,
                full = self.watch_space() => full,
            }
        };
        let built = build.await;
        if built.is_err() && self.has_space().await.is_err() {
            let unused = self.downloads.try_write();
            if unused.is_ok() {
                let _ = tokio::fs::remove_dir_all(self.dir.join(DOWNLOADS)).await;
            }
        }
        blocking(move || {
            let _ = disk::remove(if built.is_ok() { &scratch } else { &venv });
            built?;
            disk::remove(&link)?;
            let finish = disk::sync_tree(&venv).and_then(|()| symlink(&venv, &link));
            let finish = finish.and_then(|()| files::sync_parent(&link));
            finish.map_err(Error::file("write", &venv))?;
            Ok(venv)
        })
        .await
    }

    async fn has_space(&self) -> Result {
        let needed = self.disk_reserve_bytes.saturating_add(SPACE_MARGIN_BYTES);
        let dir = self.dir.clone();
        blocking(move || disk::require_space(&dir, needed)).await
    }

    /// Fail once the disk is almost at its reserve.
    async fn watch_space(&self) -> Result {
        loop {
            self.has_space().await?;
            tokio::time::sleep(SPACE_CHECK_INTERVAL).await;
        }
    }

    /// Delete all other releases, the environments that only they used, and excess downloads. Skips whatever is being
    /// installed. Blocks.
    pub fn retain(&self, keep: &[Digest]) -> Result {
        let (releases, mut outcome) = (self.dir.join(RELEASES), Ok(()));
        for (name, path) in disk::entries(&releases) {
            if !keep.iter().any(|digest| hex(digest) == name)
                && let Ok(_claim) = self.claim(&name).try_lock_owned()
            {
                let _ = fs::remove_file(path.join(RECORD));
                outcome = outcome.and(disk::remove(&path));
            }
        }
        for (name, path) in disk::entries(&self.dir.join(ENVIRONMENTS)) {
            let (key, link) = (
                name.split('.').next().unwrap_or(""),
                path.with_extension(""),
            );
            // An installation holds this until its record is written.
            let Ok(_claim) = self.claim(key).try_lock_owned() else {
                continue;
            };
            let mut records = disk::entries(&releases).filter_map(|(_, it)| Record::read(&it));
            if !records.any(|record| record.environment == key) {
                outcome = outcome.and(disk::remove(&link).and_then(|()| disk::remove(&path)));
            } else if path != link && finished(&link).as_ref() != Some(&path) {
                outcome = outcome.and(disk::remove(&path));
            }
        }
        // Only uv may change parts of its cache, but deleting all of it is safe.
        let downloads = self.dir.join(DOWNLOADS);
        let files = disk::tree(&downloads).filter_map(|entry| entry.metadata().ok());
        let unshared = files.filter(|file| file.nlink() == 1);
        if unshared.map(|file| file.len()).sum::<u64>() > DOWNLOADS_BYTES_MAX
            && let Ok(_unused) = self.downloads.try_write()
        {
            outcome = outcome.and(disk::remove(&downloads));
        }
        outcome
    }

    fn claim(&self, name: &str) -> Arc<Claim<()>> {
        let mut claims = self.claims.lock().unwrap_or_else(PoisonError::into_inner);
        claims.retain(|_, claim| claim.strong_count() > 0);
        let claim = claims.get(name).and_then(Weak::upgrade).unwrap_or_default();
        claims.insert(name.to_owned(), Arc::downgrade(&claim));
        claim
    }
}

impl Record {
    fn new(archive: &Archive, release: &Path, plan: Plan) -> Self {
        let settings = serde_json::from_str::<Json>(&archive.contents.settings_json);
        let settings = settings.unwrap_or_default();
        let adapter = settings["adapter"].as_str().unwrap_or_default();
        let module = adapter.split(['.', ':']).next().unwrap_or_default();
        let paths = [format!("src/{module}"), format!("src/{module}.py")];
        let is_packed = |path: &String| lock::files_in(&archive.source, path).next().is_some();
        let python_path = settings["env"]["PYTHONPATH"].as_str();
        let files: Vec<_> = archive.source.keys().cloned().collect();
        Self {
            environment: plan.key,
            warnings: plan.warnings,
            has_src: paths.iter().any(is_packed),
            python_path: python_path.unwrap_or_default().to_owned(),
            stamp: stamp(release, &files),
            files,
        }
    }

    fn read(release: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(release.join(RECORD)).ok()?).ok()
    }

    fn write(&self, release: &Path) -> io::Result<()> {
        disk::sync_tree(release)?;
        let json = serde_json::to_vec(self)?;
        files::replace(&release.join(RECORD), &json, Readers::Usual)
    }

    fn installed(self, release: &Path, venv: PathBuf) -> Installed {
        let source = release.join(SOURCE);
        let src = self.has_src.then(|| format!("{}/src", source.display()));
        let metadata = release.join(METADATA).display().to_string();
        let scripts = format!("{metadata}/{}", metadata::SCRIPTS);
        let mut paths = vec![src.unwrap_or_default(), self.python_path, metadata];
        paths.retain(|path| !path.is_empty());
        let env = BTreeMap::from([
            ("PYTHONPATH".to_owned(), paths.join(":")),
            // Workers search it last, because its modules could hide those of the standard library.
            (
                "SNAKEPIT_WORKER_SRC".to_owned(),
                format!("{}/src", source.display()),
            ),
            ("SNAKEPIT_WORKER_SCRIPTS".to_owned(), scripts),
        ]);
        Installed {
            source,
            venv,
            env,
            warnings: self.warnings,
        }
    }
}

/// The environment behind a link, if it and its interpreter exist.
fn finished(link: &Path) -> Option<PathBuf> {
    let venv = fs::read_link(link).ok();
    venv.filter(|venv| venv.parent() == link.parent() && venv.join("bin/python").exists())
}

/// Write the files that are missing or differ. The folder stays, because workers may be running in it.
fn write_source(archive: &Archive, parent: &Path, reserve: u64) -> Result {
    let dir = parent.join(SOURCE);
    fs::create_dir_all(&dir).map_err(Error::file("create", &dir))?;
    for (name, file) in &archive.source {
        let (path, size) = (dir.join(name), file.bytes.len() as u64);
        let is_alike = |it: fs::Metadata| {
            it.is_file() && it.len() == size && (it.mode() & 0o100 != 0) == file.is_executable
        };
        if !path.symlink_metadata().is_ok_and(is_alike)
            || !fs::read(path).is_ok_and(|bytes| bytes == file.bytes)
        {
            disk::require_space(&dir, reserve.saturating_add(size + BLOCK_BYTES))?;
            file.write(&dir, name)?;
        }
    }
    Ok(())
}

fn stamp(release: &Path, files: &[String]) -> String {
    fingerprint(files.iter().map(|name| {
        let file = release.join(SOURCE).join(name).symlink_metadata().ok();
        let stamp = file.map(|it| (it.len(), it.mode(), it.mtime(), it.mtime_nsec()));
        format!("{stamp:?}")
    }))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let outcome = tokio::task::spawn_blocking(work).await;
    outcome.map_err(Error::failed)?
}
