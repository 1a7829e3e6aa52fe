//! The directory that stands in for a host command's root file system. A mount is a symbolic link at its path below
//! that directory, so the command sees updates of a ConfigMap, a Secret or a token as a container would.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::net::SocketAddr;
use std::os::unix::fs::{OpenOptionsExt as _, symlink};
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use coracle_containers::host_container::{HostCommandError, HostMount};
use coracle_util::fs::remove_tree;
use serde_json::json;

/// Where the ServiceAccount's token and the cluster's CA certificate are mounted.
pub(super) const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Maximum size of the token in a kubeconfig. The pod can mount any file in its place; a longer one is truncated.
const TOKEN_BYTES_MAX: u64 = 64 << 10;

/// A container's directory. Dropping this removes it, but not the volumes that it links to.
pub(super) struct Root {
    path: PathBuf,
    /// The host path of each mount, by its path in the container.
    mounts: BTreeMap<PathBuf, PathBuf>,
}

impl Root {
    /// Creates the directory at `path`, with its mounts.
    pub(super) fn create(path: &Path, mounts: &[HostMount]) -> Result<Self, HostCommandError> {
        let mounts =
            mounts.iter().map(|mount| (PathBuf::from(&mount.target), mount.source.clone())).collect();
        let root = Self { path: std::path::absolute(path).map_err(failed(path))?, mounts };
        fs::create_dir_all(&root.path).map_err(failed(path))?;
        for (target, source) in &root.mounts {
            root.link(target, source).map_err(failed(target))?;
        }
        Ok(root)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Creates a directory of the container, and returns its path below the root.
    pub(super) fn create_dir(&self, path: &str) -> Result<PathBuf, HostCommandError> {
        self.create_real_dir(Path::new(path)).map_err(failed(Path::new(path)))?;
        Ok(self.below(path))
    }

    /// Writes a kubeconfig with the credentials of the pod's ServiceAccount, if it has any, and returns its path.
    pub(super) fn write_kubeconfig(
        &self,
        server: SocketAddr,
        namespace: &str,
    ) -> Result<PathBuf, HostCommandError> {
        let mut cluster = json!({"server": format!("https://{server}")});
        let mut user = json!({});
        if self.mounts.contains_key(Path::new(SERVICE_ACCOUNT_DIR)) {
            let file = |name| json!(self.below(SERVICE_ACCOUNT_DIR).join(name).to_string_lossy());
            cluster["certificate-authority"] = file("ca.crt");
            user["tokenFile"] = file("token");
            // Many clients ignore `tokenFile`. The kubelet requests a token that outlives the command.
            let path = self.below(SERVICE_ACCOUNT_DIR).join("token");
            match read_token(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                token => user["token"] = json!(token.map_err(failed(&path))?.trim()),
            }
        }
        let kubeconfig = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "pod", "cluster": cluster}],
            "users": [{"name": "pod", "user": user}],
            "contexts": [{"name": "pod", "context": {"cluster": "pod", "user": "pod", "namespace": namespace}}],
            "current-context": "pod",
        });
        let path = self.path.join(".kubeconfig");
        // Exclusively, so that a mount at this path is not overwritten.
        let file = fs::File::options().write(true).create_new(true).mode(0o600).open(&path);
        file.and_then(|mut file| io::Write::write_all(&mut file, kubeconfig.to_string().as_bytes()))
            .map_err(failed(&path))?;
        Ok(path)
    }

    fn below(&self, path: &str) -> PathBuf {
        self.path.join(path.trim_start_matches('/'))
    }

    /// Creates the link of a mount. That of a nested mount is in the outer volume, where an earlier container may
    /// have left a link or an empty mount point.
    fn link(&self, target: &Path, source: &Path) -> io::Result<()> {
        let (parent, name) = target.parent().zip(target.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let link = self.create_real_dir(parent)?.join(name);
        match fs::symlink_metadata(&link) {
            Ok(found) if found.is_dir() => fs::remove_dir(&link)?,
            Ok(found) if found.is_symlink() => fs::remove_file(&link)?,
            _ => {}
        }
        symlink(source, link)
    }

    /// Creates a directory of the container, and returns where it really is. Follows no links other than mounts:
    /// a guest that shares a volume could have planted one.
    fn create_real_dir(&self, path: &Path) -> io::Result<PathBuf> {
        let mut inside = PathBuf::from("/");
        let mut real = self.path.clone();
        for component in path.components() {
            let name = match component {
                Component::Normal(name) => name,
                Component::ParentDir => return Err(io::Error::other("the path contains '..'")),
                _ => continue,
            };
            inside.push(name);
            let source = self.mounts.get(&inside);
            real = source.cloned().unwrap_or_else(|| real.join(name));
            match fs::symlink_metadata(&real) {
                Ok(found) if found.is_dir() => {}
                Ok(_) => return Err(io::ErrorKind::NotADirectory.into()),
                // A volume that has been deleted must not be replaced with an empty one.
                Err(error) if source.is_none() && error.kind() == io::ErrorKind::NotFound => {
                    fs::create_dir(&real)?
                }
                Err(error) => return Err(error),
            }
        }
        Ok(real)
    }
}

impl Drop for Root {
    fn drop(&mut self) {
        if let Err(error) = remove_tree(&self.path) {
            tracing::debug!(path = %self.path.display(), %error, "failed to remove a host command's directory");
        }
    }
}

/// Does not block if the file is a FIFO.
fn read_token(path: &Path) -> io::Result<String> {
    let file = fs::File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    io::read_to_string(file.take(TOKEN_BYTES_MAX))
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> HostCommandError {
    move |source| HostCommandError::Create { path: path.display().to_string(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(target: &str, source: &Path) -> HostMount {
        fs::create_dir_all(source).unwrap();
        HostMount { target: target.to_owned(), source: source.to_owned() }
    }

    #[test]
    fn nested_mounts_survive_restarts_and_volumes_outlive_the_root() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("root");
        let certs = dir.path().join("certs");
        let mounts = [mount("/tmp/server/certs", &certs), mount("/tmp", &dir.path().join("scratch"))];
        fs::write(certs.join("key"), "secret").unwrap();
        for _ in 0..2 {
            let root = Root::create(&path, &mounts).unwrap();
            assert_eq!(fs::read_to_string(root.path().join("tmp/server/certs/key")).unwrap(), "secret");
        }
        assert!(!path.exists() && certs.join("key").exists());
    }

    #[test]
    fn the_kubeconfig_contains_the_token_and_its_path() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        let root = Root::create(&dir.path().join("root"), &[mount(SERVICE_ACCOUNT_DIR, &volume)]).unwrap();
        fs::write(volume.join("token"), "secret\n").unwrap();
        let path = root.write_kubeconfig(([127, 0, 0, 1], 1).into(), "ci").unwrap();
        let kubeconfig: serde_json::Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
        let file = root.below(SERVICE_ACCOUNT_DIR).join("token");
        assert_eq!(kubeconfig["users"][0]["user"], json!({"token": "secret", "tokenFile": file}));
    }

    #[test]
    fn does_not_recreate_a_deleted_volume() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        let root = Root::create(&dir.path().join("root"), &[mount("/data", &volume)]).unwrap();
        fs::remove_dir(&volume).unwrap();
        assert!(root.create_dir("/data/work").is_err());
        assert!(!volume.exists());
    }

    // Threat model: Host command mounts
    #[test]
    fn creates_nothing_outside_of_the_root_and_its_volumes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("root");
        let shared = dir.path().join("shared");
        let mounts = [mount("/shared", &shared), mount("/shared/out/planted", &dir.path().join("other"))];
        symlink(dir.path(), shared.join("out")).unwrap();
        assert!(Root::create(&path, &mounts).is_err());
        let root = Root::create(&path, &mounts[..1]).unwrap();
        assert!(root.create_dir("/shared/out/planted").is_err() && root.create_dir("/../planted").is_err());
        assert!(fs::symlink_metadata(dir.path().join("planted")).is_err());
    }
}
