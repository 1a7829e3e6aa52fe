//! Debian's `docker-registry` on loopback, as an ordinary user, with a password.

use std::io::Write as _;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Result, ensure};
use coracle_images::{Credentials, Digest};
use coracle_test_support::tool;
use coracle_testkit::eventually;

/// The user with full access, and its `htpasswd -nbB` entry.
pub const USER: (&str, &str) = ("tester", "secret");
const HTPASSWD: &str = "tester:$2y$05$MIBXIFOML7wfIoi8WRLWiubWDO8ZlcudfgorbYM.t/YkFlEO3.bdG\n";

/// A registry process, stopped on drop.
pub struct DockerRegistry {
    /// `127.0.0.1:<port>`.
    pub host: String,
    process: Child,
    dir: tempfile::TempDir,
}

impl DockerRegistry {
    /// Starts a registry and waits until it responds. Returns `None` if it is not installed.
    pub async fn start() -> Result<Option<Self>> {
        let Some(program) = tool("docker-registry") else { return Ok(None) };
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join("htpasswd"), HTPASSWD)?;
        // The port was just free and is unlikely to be taken in between.
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        let host = format!("127.0.0.1:{port}");
        let config = format!(
            "version: 0.1\n\
             storage: {{filesystem: {{rootdirectory: {root}/data}}, delete: {{enabled: true}}}}\n\
             http: {{addr: '{host}'}}\n\
             auth: {{htpasswd: {{realm: test, path: {root}/htpasswd}}}}\n",
            root = dir.path().display()
        );
        let path = dir.path().join("config.yml");
        std::fs::File::create(&path)?.write_all(config.as_bytes())?;
        let log = std::fs::File::create(dir.path().join("log"))?;
        let process = Command::new(program)
            .arg("serve")
            .arg(&path)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let registry = Self { host, process, dir };
        eventually("docker-registry to respond", || async {
            tokio::net::TcpStream::connect(&registry.host).await?;
            Ok(())
        })
        .await?;
        Ok(Some(registry))
    }

    /// Returns an image reference in this registry.
    pub fn image(&self, name: &str) -> String {
        format!("{}/{name}", self.host)
    }

    pub fn login(&self) -> Credentials {
        Credentials::basic(USER.0, USER.1)
    }

    /// The storage directory.
    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// The file that stores the blob with this SHA-256 digest.
    pub fn blob_file(&self, hex: &str) -> PathBuf {
        self.data().join(format!("docker/registry/v2/blobs/sha256/{}/{hex}/data", &hex[..2]))
    }

    /// Tags a manifest as `to` that has the same content as that of the tag `from`, but another digest.
    pub fn tag_altered_manifest(&self, repository: &str, from: &str, to: &str) -> Result<()> {
        let manifests = self.data().join(format!("docker/registry/v2/repositories/{repository}/_manifests"));
        let original = std::fs::read_to_string(manifests.join(format!("tags/{from}/current/link")))?;
        let altered = std::fs::read_to_string(self.blob_file(original.trim_start_matches("sha256:")))? + " ";
        let digest = Digest::of(altered.as_bytes());
        for (path, content) in [
            (self.blob_file(&digest.to_hex()), altered),
            (manifests.join(format!("revisions/sha256/{}/link", digest.to_hex())), digest.to_string()),
            (manifests.join(format!("tags/{to}/current/link")), digest.to_string()),
        ] {
            path.parent().map(std::fs::create_dir_all).transpose()?;
            std::fs::write(path, content)?;
        }
        Ok(())
    }

    /// Counts the logged requests with this method that contain `text`.
    pub fn requests(&self, method: &str, text: &str) -> Result<usize> {
        let log = std::fs::read_to_string(self.dir.path().join("log"))?;
        let lines = log.lines().filter(|line| line.contains(&format!("\"{method} ")) && line.contains(text));
        ensure!(!log.is_empty(), "the registry log is empty");
        Ok(lines.count())
    }
}

impl Drop for DockerRegistry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
