//! Adds a cluster to the user's kubeconfig, and removes it again.
//!
//! Files are edited as untyped documents, so that unknown fields are preserved, and are replaced atomically while
//! holding kubectl's lock file. A file that cannot be parsed is never written.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_hint::WithHint as _;
use coracle_util::durable;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// How long to wait for another program's lock file before failing.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Coracle's lock files are symlinks to this name, which tells them from those of other programs.
const LOCK_OWNER: &str = "locked-by-coracle";
/// A longer chain of symlinks is treated as a loop.
const SYMLINKS_MAX: usize = 40;
const LISTS: [&str; 3] = ["clusters", "contexts", "users"];
const CURRENT: &str = "current-context";

/// A kubeconfig with one cluster, one user and one context, which all have the same name.
#[derive(Debug, Serialize, Deserialize)]
pub struct Entries(Value);

impl Entries {
    /// Reads a cluster's own kubeconfig, and renames its entries.
    pub fn read(path: &Path, name: &str) -> Result<Self> {
        let own = read(path).with_context(|| format!("failed to read {}", path.display()))?;
        Ok(Self::new(name, &own["clusters"][0]["cluster"], &own["users"][0]["user"], "default"))
    }

    /// Creates the entries from the `cluster` and `user` fields of a kubeconfig, and the context's namespace.
    pub fn new(name: &str, cluster: &Value, user: &Value, namespace: &str) -> Self {
        Self(json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": name, "cluster": cluster}],
            "contexts": [{"name": name, "context": {"cluster": name, "user": name, "namespace": namespace}}],
            "users": [{"name": name, "user": user}],
            "current-context": name,
        }))
    }

    /// The URL of the API server.
    pub fn server(&self) -> &str {
        self.0["clusters"][0]["cluster"]["server"].as_str().unwrap_or_default()
    }

    /// Returns the entries with another URL of the API server.
    pub fn with_server(&self, url: &str) -> Self {
        let mut config = self.0.clone();
        if let Some(server) = config.pointer_mut("/clusters/0/cluster/server") {
            *server = url.into();
        }
        Self(config)
    }

    /// Formats the entries as a kubeconfig file.
    pub fn to_yaml(&self) -> Result<String> {
        to_yaml(&self.0)
    }

    /// Adds or replaces the entries, and makes the context the current one.
    pub fn add_to(&self, path: &Path) -> Result<()> {
        if path == Path::new("/dev/null") {
            return Ok(());
        }
        let updated = update(path, |config| self.merge(config));
        updated.with_context(|| format!("failed to update kubeconfig {}", path.display()))
    }

    /// Like [`Self::add_to`], but replaces only entries with the same cluster and namespace whose `user` field passes
    /// `is_same_user`. If other entries have the name, this uses `alternative`, with a number if necessary. Returns the name.
    pub fn add_alongside(
        &self,
        path: &Path,
        alternative: &str,
        is_same_user: &dyn Fn(&Value) -> bool,
    ) -> Result<String> {
        let mut name = self.0[CURRENT].as_str().unwrap_or_default().to_owned();
        if path == Path::new("/dev/null") {
            return Ok(name);
        }
        let updated = update(path, |config| {
            let mut number = 1;
            while self.renamed(&name).displaces_others(config, is_same_user) {
                name = if number == 1 { alternative.to_owned() } else { format!("{alternative}-{number}") };
                number += 1;
            }
            self.renamed(&name).merge(config);
        });
        updated.with_context(|| format!("failed to update kubeconfig {}", path.display()))?;
        Ok(name)
    }

    /// Removes the entries, unless their name now belongs to another cluster.
    pub fn remove_from(&self, path: &Path) -> Result<()> {
        // Other files are not even locked, since their directories may be read-only.
        let remove = || match path.is_file() && self.is_in(&read(path)?) {
            true => update(path, |config| self.remove(config)),
            false => Ok(()),
        };
        remove().with_context(|| format!("failed to update kubeconfig {}", path.display()))
    }

    fn renamed(&self, name: &str) -> Self {
        let namespace = self.0["contexts"][0]["context"]["namespace"].as_str().unwrap_or("default");
        Self::new(name, &self.0["clusters"][0]["cluster"], &self.0["users"][0]["user"], namespace)
    }

    fn displaces_others(&self, config: &Value, is_same_user: &dyn Fn(&Value) -> bool) -> bool {
        LISTS.into_iter().any(|list| {
            let mut existing = config[list].as_array().into_iter().flatten();
            match existing.find(|entry| entry["name"] == self.0[CURRENT]) {
                None => false,
                Some(entry) if list == "users" => !is_same_user(&entry["user"]),
                Some(entry) => *entry != self.0[list][0],
            }
        })
    }

    fn merge(&self, config: &mut Value) {
        for key in ["apiVersion", "kind"] {
            if config[key].is_null() {
                config[key] = self.0[key].clone();
            }
        }
        for list in LISTS {
            config[list] = self.others(&config[list]).chain([&self.0[list][0]]).cloned().collect();
        }
        config[CURRENT] = self.0[CURRENT].clone();
    }

    fn remove(&self, config: &mut Value) {
        if !self.is_in(config) {
            return;
        }
        for list in LISTS {
            config[list] = self.others(&config[list]).cloned().collect();
        }
        if config[CURRENT] == self.0[CURRENT] {
            config[CURRENT] = "".into();
        }
    }

    /// A cluster is recognized by its CA, since users edit the server's address.
    fn is_in(&self, config: &Value) -> bool {
        let identity = |cluster: &Value| {
            [cluster["name"].clone(), cluster["cluster"]["certificate-authority-data"].clone()]
        };
        config["clusters"]
            .as_array()
            .into_iter()
            .flatten()
            .any(|cluster| identity(cluster) == identity(&self.0["clusters"][0]))
    }

    fn others<'a>(&'a self, list: &'a Value) -> impl Iterator<Item = &'a Value> {
        list.as_array().into_iter().flatten().filter(|entry| entry["name"] != self.0[CURRENT])
    }
}

/// The kubeconfig files that kubectl reads.
pub fn paths(explicit: Option<&Path>) -> Vec<PathBuf> {
    let is_set = |path: &PathBuf| !path.as_os_str().is_empty();
    if let Some(path) = explicit.map(Path::to_owned).filter(is_set) {
        return vec![path];
    }
    let listed: Vec<_> =
        std::env::split_paths(&std::env::var_os("KUBECONFIG").unwrap_or_default()).filter(is_set).collect();
    if !listed.is_empty() {
        return listed;
    }
    std::env::home_dir().map(|home| home.join(".kube/config")).into_iter().collect()
}

/// The file to which kubectl adds new entries: the first that exists, or else the last.
pub fn path_to_update(explicit: Option<&Path>) -> Result<PathBuf> {
    let paths = paths(explicit);
    let path = paths.iter().find(|path| path.is_file()).or(paths.last());
    path.cloned().context("failed to locate the kubeconfig").hint("set KUBECONFIG or pass --kubeconfig")
}

fn update(path: &Path, edit: impl FnOnce(&mut Value)) -> Result<()> {
    let target = follow_symlinks(path)?;
    let dir = durable::parent(&target);
    durable::create_dir_all(dir)?;
    let _lock = Lock::acquire(&target)?;
    let existing = target.try_exists()?.then(|| target.metadata()).transpose()?;
    ensure!(existing.as_ref().is_none_or(fs::Metadata::is_file), "not a regular file");
    let mut config = if existing.is_some() { read(&target)? } else { json!({}) };
    edit(&mut config);
    // Not `durable::write`, which would remove a user's `config.tmp`.
    let mut new = tempfile::Builder::new().prefix(".coracle-").tempfile_in(dir)?;
    new.write_all(to_yaml(&config)?.as_bytes())?;
    if let Some(existing) = existing {
        ensure!(!existing.permissions().readonly(), "the file is read-only");
        // Only root can do this, and only root needs to.
        let _ = fchown(new.as_file(), Some(existing.uid()), Some(existing.gid()));
        new.as_file().set_permissions(existing.permissions())?;
        durable::sync_file(new.as_file())?;
    }
    new.persist(&target)?;
    Ok(())
}

fn read(path: &Path) -> Result<Value> {
    let parsed = crate::yaml::parse(&coracle_util::text::read(path)?)?;
    let config = if parsed.is_null() { json!({}) } else { parsed };
    ensure!(config.is_object(), "invalid kubeconfig: expected a mapping");
    match LISTS.into_iter().find(|list| !config[list].is_null() && !config[list].is_array()) {
        Some(list) => bail!("invalid {list}: expected a list"),
        None => Ok(config),
    }
}

/// Writes every string on one line, because scripts extract keys and certificates with grep.
fn to_yaml(config: &Value) -> Result<String> {
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    Ok(serde_saphyr::to_string_with_options(config, options)?)
}

/// Returns the file that `path` refers to, which need not exist.
fn follow_symlinks(path: &Path) -> Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..SYMLINKS_MAX {
        if !path.is_symlink() {
            return Ok(path);
        }
        path = durable::parent(&path).join(path.read_link()?);
    }
    bail!("too many levels of symbolic links")
}

/// The file `NAME.lock`, which kubectl and kind create while they write.
struct Lock {
    path: PathBuf,
    _dir: File,
}

impl Lock {
    /// Coracle's processes first queue for a lock on the directory, which the kernel releases. Its holder can
    /// therefore remove a lock file that a killed one has left.
    fn acquire(file: &Path) -> Result<Self> {
        let dir = File::open(durable::parent(file))?;
        let path = file.with_added_extension("lock");
        // Some network file systems cannot lock directories.
        if dir.lock().is_ok() && path.read_link().is_ok_and(|owner| owner == Path::new(LOCK_OWNER)) {
            fs::remove_file(&path)?;
        }
        let deadline = Instant::now() + LOCK_TIMEOUT;
        while let Err(error) = symlink(LOCK_OWNER, &path) {
            ensure!(error.kind() == ErrorKind::AlreadyExists, "failed to create {}: {error}", path.display());
            ensure!(
                Instant::now() < deadline,
                anyhow!("the file is locked")
                    .hint(format!("if no other program is writing it, remove {}", path.display()))
            );
            std::thread::sleep(LOCK_RETRY_INTERVAL);
        }
        Ok(Self { path, _dir: dir })
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // The next update removes it otherwise.
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn entries(name: &str, ca: &str) -> Entries {
        Entries::new(name, &json!({"certificate-authority-data": ca}), &json!({"token": "t"}), "default")
    }

    #[test]
    fn concurrent_updates_preserve_everything_else() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        let file = dir.path().join("config");
        let text =
            "{apiVersion: v1, kind: Config, current-context: '', clusters: [], contexts: [], unknown: [1],
            users: [{name: 'no', user: {token: '0123', exec: {args: ['1e3', '', \"a\\n b\"], env: null}}}]}";
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        symlink("config", &link).unwrap();
        symlink(LOCK_OWNER, dir.path().join("config.lock")).unwrap();
        let original = read(&file).unwrap();
        let all: Vec<_> = (0..16).map(|index| entries(&format!("c{index}"), "ca")).collect();
        let for_all = |edit: fn(&Entries, &Path) -> Result<()>| {
            std::thread::scope(|scope| {
                all.iter().for_each(|entries| drop(scope.spawn(|| edit(entries, &link).unwrap())))
            });
        };
        for_all(Entries::add_to);
        assert!(all.iter().all(|entries| entries.is_in(&read(&file).unwrap())));
        for_all(Entries::remove_from);
        assert_eq!(read(&file).unwrap(), original);
        assert!(link.is_symlink() && file.metadata().unwrap().mode() & 0o777 == 0o640);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 2);
    }

    #[test]
    fn adding_alongside_replaces_only_the_same_login() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config");
        for (ca, user, namespace, expected) in [
            ("ca", "ann", "default", "host"),
            ("ca", "ann", "default", "host"),
            ("ca", "bob", "default", "other"),
            ("ca", "ann", "staging", "other-2"),
            ("new", "ann", "default", "other-3"),
            ("ca", "bob", "default", "other"),
        ] {
            let cluster = json!({"certificate-authority-data": ca});
            let entries = Entries::new("host", &cluster, &json!({"token": user}), namespace);
            let name = entries.add_alongside(&file, "other", &|saved| saved["token"] == user).unwrap();
            assert_eq!(name, expected);
            assert_eq!(read(&file).unwrap()[CURRENT], expected);
        }
        assert_eq!(read(&file).unwrap()["users"].as_array().unwrap().len(), 4);
    }

    #[test]
    fn leaves_invalid_files_and_other_clusters_alone() {
        let file = tempfile::tempdir().unwrap();
        let file = file.path().join("config");
        for text in ["users: [{token: hunter2", "- a", "clusters: a", "a: 1\n---\nb: 2"] {
            fs::write(&file, text).unwrap();
            let error = format!("{:#}", entries("a", "ca").add_to(&file).unwrap_err());
            assert!(!error.contains("hunter2") && fs::read_to_string(&file).unwrap() == text, "{error}");
        }
        fs::write(&file, "").unwrap();
        entries("a", "new").add_to(&file).unwrap();
        entries("a", "old").remove_from(&file).unwrap();
        assert_eq!(read(&file).unwrap(), entries("a", "new").0);
    }
}
