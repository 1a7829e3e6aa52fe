//! Release verification: `SHA256SUMS` must have a minisign signature from a locally trusted key. That file
//! binds each tarball's digest to its name, and thus to a version and target.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_images::Digest;
use coracle_util::durable;
use minisign_verify::{PublicKey, Signature};
use sha2::{Digest as _, Sha256};

use crate::disk;

/// The file of trusted minisign public keys in the data directory, one per line.
pub(crate) const KEYS_FILE: &str = "release.pub";
/// A release's checksum file; its signature has `.sig` appended.
pub(crate) const CHECKSUMS: &str = "SHA256SUMS";
/// Maximum size of the checksum file; a real one is a few kilobytes.
pub(crate) const CHECKSUMS_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a tarball and of the binary in it, to avoid filling the disk.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 30;

/// Which components a binary includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuildVariant {
    /// The control plane and the agent.
    Full,
    /// Only the agent.
    AgentOnly,
}

/// One target's tarball of a release.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Tarball {
    pub(crate) name: String,
    pub(crate) version: String,
    pub(crate) target: String,
    pub(crate) digest: Digest,
}

/// Parses the tarball entries of a `SHA256SUMS` without verifying its signature.
pub(crate) fn parse_tarballs(checksums: &[u8]) -> Vec<Tarball> {
    let tarball = |line: &str| {
        let (hex, name) = line.split_once("  ")?;
        let stem =
            name.strip_prefix("coracle-")?.strip_suffix(".tar.gz").filter(|stem| !stem.contains('/'))?;
        let at = ["-x86_64-", "-aarch64-"].into_iter().find_map(|arch| stem.find(arch))?;
        let version = stem[..at].to_owned();
        let target = stem[at + 1..].to_owned();
        Some(Tarball {
            name: name.to_owned(),
            version,
            target,
            digest: format!("sha256:{hex}").parse().ok()?,
        })
    };
    String::from_utf8_lossy(checksums).lines().filter_map(tarball).collect()
}

/// Verifies the signature of `checksums` and returns the tarball for this machine.
pub(crate) fn verified_tarball(
    data_dir: &Path,
    checksums: &[u8],
    signature: &str,
    variant: BuildVariant,
) -> Result<Tarball> {
    let signature =
        Signature::decode(signature).map_err(|error| anyhow!("invalid release signature: {error}"))?;
    let is_signed =
        trusted_keys(data_dir)?.iter().any(|key| key.verify(checksums, &signature, false).is_ok());
    ensure!(is_signed, "{CHECKSUMS} is not signed by a key that this machine trusts");
    let all = parse_tarballs(checksums);
    let targets = compatible_targets(variant);
    let own = targets.iter().find_map(|target| all.iter().find(|one| one.target == *target));
    own.cloned().with_context(|| format!("the release has no binary for {}", targets.join(" or ")))
}

/// Returns the published targets for this architecture, best first. An agent-only build prefers agent-only
/// targets.
fn compatible_targets(variant: BuildVariant) -> Vec<String> {
    let system = if cfg!(target_os = "macos") { "apple-darwin" } else { "unknown-linux-gnu" };
    let full = format!("{}-{system}", std::env::consts::ARCH);
    match variant {
        BuildVariant::Full => vec![full],
        BuildVariant::AgentOnly => vec![format!("{full}-agent"), full],
    }
}

/// Returns the built-in key and those in [`KEYS_FILE`]. Keys never come from the cluster, so that a
/// compromised server cannot run arbitrary binaries on the machines.
fn trusted_keys(data_dir: &Path) -> Result<Vec<PublicKey>> {
    let path = data_dir.join(KEYS_FILE);
    let text = match coracle_util::text::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read.with_context(|| path.display().to_string())?,
    };
    let lines = text.lines().chain(option_env!("CORACLE_RELEASE_KEY")).map(str::trim);
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with("untrusted comment:"));
    let keys: Result<Vec<_>, _> = lines.map(PublicKey::from_base64).collect();
    let keys = keys.map_err(|error| anyhow!("invalid public key in {}: {error}", path.display()))?;
    ensure!(
        !keys.is_empty(),
        "no trusted release keys: copy the release's minisign.pub to {}",
        path.display()
    );
    Ok(keys)
}

/// Checks that `file` has the tarball's digest.
pub(crate) fn check_digest(tarball: &Tarball, file: &Path) -> Result<()> {
    let mut source = File::open(file).with_context(|| format!("failed to read {}", file.display()))?;
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; 64 << 10];
    while let length @ 1.. = source.read(&mut buffer)? {
        hasher.update(&buffer[..length]);
    }
    let is_same = hasher.finalize()[..] == tarball.digest.as_bytes()[..];
    ensure!(is_same, "{} does not match its digest in {CHECKSUMS}", tarball.name);
    Ok(())
}

/// Extracts the binary from `file`, whose digest has been checked, to `to`. Paths in the archive are never written to.
pub(crate) fn unpack(tarball: &Tarball, file: &Path, to: &Path) -> Result<()> {
    let requested = format!("coracle-{}-{}/coracle", tarball.version, tarball.target);
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(File::open(file)?));
    for entry in archive.entries()? {
        let mut entry = entry?;
        if entry.path()? != Path::new(&requested) {
            continue;
        }
        ensure!(entry.size() <= FILE_BYTES_MAX, "release file {requested} is too large");
        disk::check_space(durable::parent(to), entry.size())?;
        return Ok(durable::write_with(to, 0o700, |program| io::copy(&mut entry, program).map(drop))?);
    }
    bail!("{} does not contain {requested}", tarball.name)
}

/// Reads the checksum file of the release in `dir`, and its signature.
pub(crate) fn read_release(dir: &Path) -> Result<(Vec<u8>, String)> {
    let read = |name: &str| {
        std::fs::read(dir.join(name))
            .with_context(|| format!("invalid release directory {}: failed to read {name}", dir.display()))
    };
    Ok((read(CHECKSUMS)?, String::from_utf8(read(&format!("{CHECKSUMS}.sig"))?)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_tarball_names() {
        let hex = Digest::of(b"").to_hex();
        let names =
            ["coracle-0.2.0-rc.1-aarch64-apple-darwin.tar.gz", "install.sh", "coracle-1-x86_64-/../x.tar.gz"];
        let found = parse_tarballs(names.map(|name| format!("{hex}  {name}\n")).concat().as_bytes());
        let found: Vec<_> = found.iter().map(|one| (one.version.as_str(), one.target.as_str())).collect();
        assert_eq!(found, [("0.2.0-rc.1", "aarch64-apple-darwin")]);
    }

    #[test]
    fn only_agent_builds_accept_agent_tarballs() {
        let full = compatible_targets(BuildVariant::Full);
        let small = compatible_targets(BuildVariant::AgentOnly);
        assert!(!full.iter().any(|target| target.ends_with("-agent")));
        assert_eq!(small[0], format!("{}-agent", full[0]));
        assert!(small.ends_with(&full));
    }
}
