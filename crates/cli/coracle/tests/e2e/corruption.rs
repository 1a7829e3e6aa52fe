//! The corruption sweep: one file of each kind that Coracle owns is emptied, truncated, bit-flipped, made
//! unreadable and removed in turn. The outcome must be recovery, or an error that names the file and the remedy.
//!
//! A normal run takes a sample of the cases. `CORACLE_FULL_SWEEP=1` runs all of them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use coracle_images::Digest;
use coracle_testkit::eventually;
use serde_json::Value;

use crate::appliance::{Appliance, NAMESPACE, files_below};
use crate::harness::{Process, is_full_sweep, send_json, try_stdout};

/// A normal run takes every case with this stride, which is coprime to the number of damages.
const SAMPLE_STRIDE: usize = 21;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Damage {
    Empty,
    Truncate,
    FlipBit,
    /// Reads fail with `EIO`.
    BadBlock,
    Remove,
}

impl Damage {
    const ALL: [Self; 5] = [Self::Empty, Self::Truncate, Self::FlipBit, Self::BadBlock, Self::Remove];

    pub(crate) fn apply(self, path: &Path) -> Result<()> {
        let mut bytes = fs::read(path)?;
        // Preallocated space holds no data.
        let middle = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) / 2;
        match self {
            Self::Empty => bytes.clear(),
            Self::Truncate => bytes.truncate(middle),
            Self::FlipBit => bytes.get_mut(middle).into_iter().for_each(|byte| *byte ^= 1),
            Self::BadBlock => {
                fs::remove_file(path)?;
                return Ok(std::os::unix::fs::symlink("/proc/self/mem", path)?);
            }
            Self::Remove => return Ok(fs::remove_file(path)?),
        }
        fs::set_permissions(path, fs::Permissions::from_mode(0o700))?;
        Ok(fs::write(path, bytes)?)
    }
}

/// A copy of a stopped machine's data directory.
struct DiskImage {
    data: PathBuf,
    copy: PathBuf,
}

impl DiskImage {
    fn take(data: PathBuf) -> Result<Self> {
        let copy = data.with_extension("image");
        try_stdout(Command::new("cp").arg("-a").args([&data, &copy]))?;
        Ok(Self { data, copy })
    }

    fn restore(&self) -> Result<()> {
        fs::remove_dir_all(&self.data)?;
        try_stdout(Command::new("cp").arg("-a").args([&self.copy, &self.data])).map(drop)
    }

    /// The files that Coracle owns: all but logs and volumes.
    fn owned_files(&self) -> Vec<PathBuf> {
        let is_foreign = |file: &PathBuf| {
            ["/logs/", "kubernetes.io~"].iter().any(|part| file.to_string_lossy().contains(part))
        };
        files_below(&self.copy).into_iter().filter(|file| !is_foreign(file)).collect()
    }

    /// Every damage to the largest file of each kind. Names that differ only in digests or UIDs are one kind.
    fn cases(&self) -> Vec<(PathBuf, Damage)> {
        let mut files = self.owned_files();
        files.sort_by_key(|file| self.copy.join(file).metadata().map_or(0, |metadata| metadata.len()));
        let kind = |file: &Path| -> String {
            let is_id =
                |word: &&str| word.len() >= 32 && word.bytes().filter(u8::is_ascii_hexdigit).count() >= 32;
            file.to_string_lossy().split(['/', '.']).filter(|word| !is_id(word)).collect()
        };
        let kinds: BTreeMap<String, PathBuf> = files.into_iter().map(|file| (kind(&file), file)).collect();
        let all = kinds.into_values().flat_map(|file| Damage::ALL.map(|damage| (file.clone(), damage)));
        all.step_by(if is_full_sweep() { 1 } else { SAMPLE_STRIDE }).collect()
    }
}

/// Runs `check` for every case, and reports all failures together.
async fn sweep(image: &DiskImage, check: impl AsyncFn(&Path, Damage) -> Result<&'static str>) -> Result<()> {
    let mut failures = Vec::new();
    for (file, damage) in image.cases() {
        image.restore()?;
        let path = image.data.join(&file);
        damage.apply(&path)?;
        let outcome = check(&path, damage).await;
        eprintln!("{damage:?} {}: {outcome:.400?}", file.display());
        failures.extend(outcome.err().map(|error| format!("{damage:?} {}: {error:#}", file.display())));
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

/// Starts the agent while a server is running, and waits until everything works.
async fn agent_recovers(appliance: &Appliance) -> Result<Process> {
    appliance.clear_logs()?;
    let agent = Process::try_start(&mut appliance.agent_command())?;
    appliance.wait_until_working().await.with_context(|| agent.output())?;
    let admin = appliance.cluster.client();
    eventually("the server to reach the kubelet", || async {
        let (code, body) = send_json(&admin, "GET", "/api/v1/nodes/edge/proxy/healthz", &Value::Null).await?;
        ensure!(code == 200, "{body}");
        Ok(())
    })
    .await?;
    Ok(agent)
}

// Threat model: Revoked nodes
#[tokio::test]
async fn device_drops_revoked_certificates_whether_running_or_off() -> Result<()> {
    let (appliance, _server, agent) = Appliance::set_up().await?;
    let grant = |value: Option<&str>| {
        let labels = serde_json::json!({"node-restriction.kubernetes.io/gateway-certificates": value});
        serde_json::json!({"metadata": {"labels": labels}})
    };
    for value in [None, Some("true")] {
        appliance.patch("/api/v1/nodes/edge", &grant(value)).await?;
        until_key_is_saved(&appliance, value.is_some()).await?;
    }
    agent.stop();
    appliance.patch("/api/v1/nodes/edge", &grant(None)).await?;
    let _agent = Process::try_start(&mut appliance.agent_command())?;
    until_key_is_saved(&appliance, false).await
}

async fn until_key_is_saved(appliance: &Appliance, expected: bool) -> Result<()> {
    eventually("the saved private key to follow the label", || async {
        let saved = std::fs::read_to_string(appliance.cluster.data("edge").join("edge/gateway.json"))?;
        ensure!(saved.contains("tls.key") == expected);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn device_repairs_every_emptied_file_at_once() -> Result<()> {
    let (appliance, _server, agent) = Appliance::set_up().await?;
    agent.stop();
    let image = DiskImage::take(appliance.cluster.data("edge"))?;
    for file in image.owned_files().iter().filter(|file| !file.ends_with("credentials.bak")) {
        Damage::Empty.apply(&image.data.join(file))?;
    }
    let agent = agent_recovers(&appliance).await?;
    let is_reported = |events: &Value| {
        let files =
            ["coracle/VERSION", "client.key", "index.json", "routing.json", "tunnel.port", "pod.json"];
        files.iter().all(|file| events.to_string().contains(&format!("{file} is corrupt")))
    };
    appliance.cluster.until_object("/api/v1/events?fieldSelector=reason=CorruptFile", is_reported).await?;
    drop(agent);

    for file in ["client.key", "credentials.bak"] {
        Damage::Empty.apply(&appliance.cluster.key_file("edge", file))?;
    }
    let output = Process::spawn(&mut appliance.agent_command()).final_output()?;
    ensure!(
        output.contains("pki/client.key is missing or corrupt") && output.contains("new token"),
        "{output}"
    );
    Ok(())
}

#[tokio::test]
async fn offline_agent_rebuilds_images_from_their_layers() -> Result<()> {
    let (appliance, server, agent) = Appliance::set_up().await?;
    drop(server);
    agent.stop();
    appliance.clear_logs()?;
    for dir in ["images/roots", "images/images"].map(|dir| appliance.cluster.data("edge").join(dir)) {
        ensure!(!files_below(&dir).is_empty());
        files_below(&dir).iter().try_for_each(|file| Damage::FlipBit.apply(&dir.join(file)))?;
    }
    let agent = Process::try_start(&mut appliance.agent_command())?;
    appliance.wait_until_working().await.map(drop).with_context(|| agent.output())
}

#[tokio::test]
async fn agent_with_a_server_recovers_from_any_corrupt_file() -> Result<()> {
    let (appliance, _server, agent) = Appliance::set_up_cold().await?;
    agent.stop();
    let image = DiskImage::take(appliance.cluster.data("edge"))?;
    sweep(&image, async |_, _| agent_recovers(&appliance).await.map(|_| "recovered")).await
}

#[tokio::test]
async fn offline_agent_recovers_or_names_the_corrupt_file() -> Result<()> {
    let (appliance, server, agent) = Appliance::set_up_cold().await?;
    drop(server);
    agent.stop();
    appliance.clear_logs()?;
    let image = DiskImage::take(appliance.cluster.data("edge"))?;
    sweep(&image, async |path, damage| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let checkpoints = ["pod.json", "environment-", "routing.json", "gateway.json"];
        if damage == Damage::Remove && checkpoints.iter().any(|checkpoint| name.starts_with(checkpoint)) {
            // It looks like one that was never written. The other sweep checks that a server rebuilds it.
            return Ok("not applicable");
        }
        let agent = Process::try_start(&mut appliance.agent_command())?;
        let is_reported = |line: &str| {
            line.contains(&*path.to_string_lossy())
                && ["connect the node", "pulled again"].iter().any(|phrase| line.contains(phrase))
        };
        let outcome = eventually("recovery or a report", || async {
            match appliance.reader_version() {
                Err(wrong_data) => Ok(Err(wrong_data)),
                Ok(Some(_)) if appliance.check_routes().await.is_ok() => Ok(Ok("recovered")),
                Ok(_) if agent.output().lines().any(is_reported) => Ok(Ok("reported")),
                Ok(_) => bail!("{}", agent.output()),
            }
        });
        outcome.await?
    })
    .await
}

#[tokio::test]
async fn server_recovers_or_names_the_corrupt_file() -> Result<()> {
    let (appliance, server, agent) = Appliance::set_up().await?;
    agent.stop();
    let expected = stored_objects(&appliance).await?;
    server.stop();
    let image = DiskImage::take(appliance.cluster.data("server-1"))?;
    let keys = || {
        files_below(&image.data.join("pki"))
            .into_iter()
            .map(|file| fs::read(image.data.join("pki").join(file)).ok())
    };
    sweep(&image, async |path, damage| {
        if damage == Damage::BadBlock {
            // The store opens its files for writing too, which the simulation does not allow for.
            return Ok("not applicable");
        }
        let keys_before: Vec<_> = keys().collect();
        let server = Process::spawn(&mut appliance.cluster.server_command("server-1", &[]));
        let has_started = server.has_started()?;
        ensure!(keys().eq(keys_before), "the keys have changed");
        if !has_started {
            let output = server.output();
            ensure!(output.contains(&*path.to_string_lossy()) && output.contains("hint: "), "{output}");
            return Ok("reported");
        }
        let found = stored_objects(&appliance).await.with_context(|| server.output())?;
        ensure!(found == expected, "wrong data: {found:?}");
        check_blobs(&appliance, &image, path, &server).await
    })
    .await
}

/// The identity and data of the workload's objects.
async fn stored_objects(appliance: &Appliance) -> Result<Vec<Value>> {
    let admin = appliance.cluster.client();
    let mut objects = Vec::new();
    for kind in ["configmaps", "secrets", "services", "pods"] {
        let (code, body) = send_json(&admin, "GET", &format!("{NAMESPACE}/{kind}"), &Value::Null).await?;
        ensure!(code == 200, "{body}");
        for object in serde_json::from_str::<Value>(&body)?["items"].as_array().into_iter().flatten() {
            objects.extend([&object["metadata"]["uid"], &object["data"], &object["spec"]].map(Value::clone));
        }
    }
    Ok(objects)
}

/// Checks that the registry serves each blob intact, or else reports the damaged file.
async fn check_blobs(
    appliance: &Appliance,
    image: &DiskImage,
    damaged: &Path,
    server: &Process,
) -> Result<&'static str> {
    let admin = appliance.cluster.client();
    let mut outcome = "recovered";
    for hex in files_below(&image.copy.join("registry/blobs/sha256")) {
        let mut is_served = false;
        for repository in ["web", "reader"] {
            let request =
                http::Request::get(format!("/v2/default/{repository}/blobs/sha256:{}", hex.display()));
            let response = admin.send(request.body(Vec::new().into())?).await?;
            if response.status().is_success() {
                let body = response.into_body().collect_bytes().await?;
                ensure!(
                    Path::new(&Digest::of(&body).to_hex()) == hex,
                    "wrong data in blob {}",
                    hex.display()
                );
                is_served = true;
            }
        }
        if !is_served {
            server.wait_for_output(&damaged.to_string_lossy())?;
            server.wait_for_output("push")?;
            outcome = "reported";
        }
    }
    Ok(outcome)
}
