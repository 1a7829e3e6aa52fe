//! `coracle image`: the images of a node. Works beside a running cluster: the image store's
//! index is shared between processes.

use std::io::{IsTerminal as _, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use coracle_bootstrap::registry::use_cluster_registry;
use coracle_images::local::{open_images, puller};
use coracle_images::{CLUSTER_REGISTRY, Credentials, ModuleReport, Progress, Puller, Reference};
use coracle_plan::kubelet::credentials;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde_json::{Value, json};

use crate::cli::{ImageArgs, ImageCommand, KubeconfigFlag, LoginArgs};

/// How often progress is shown.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(arguments: ImageArgs) -> Result<()> {
    let data_dir = arguments.dir.data_dir;
    let images = data_dir.join("images");
    // Pushing a file does not require a local image store.
    let is_file_push =
        matches!(&arguments.command, ImageCommand::Push { source, .. } if Path::new(source).is_file());
    let puller = puller(open_images((!is_file_push).then_some(images.as_path()))?, &data_dir);
    match arguments.command {
        ImageCommand::Ls => list(&puller),
        ImageCommand::Pull { reference, login } => {
            let credentials =
                registry_credentials(&puller, &reference, &login, &KubeconfigFlag::default(), &data_dir)?;
            let pull = puller.start(&reference, &credentials);
            let progress = pull.progress.clone();
            let image = with_progress(&progress, pull.wait()).await;
            let image = image.map_err(|error| anyhow::anyhow!("{reference}: {}", error.with_causes()))?;
            println!("{reference} {}", image.id);
            Ok(())
        }
        ImageCommand::Push { source, reference, login, kubeconfig } => {
            push(&puller, &source, reference, &login, &kubeconfig, &data_dir).await
        }
        ImageCommand::Load { file, reference } => load(&puller, &file, reference).await,
        ImageCommand::Save { output, references } => {
            coracle_images::save(puller.store(), &references, &output)?;
            Ok(())
        }
        ImageCommand::Rm { references } => {
            for reference in references {
                if !puller.store().untag(&reference)? && !puller.store().remove(&reference)? {
                    bail!("image {reference} not found");
                }
                println!("removed {reference}");
            }
            Ok(())
        }
        ImageCommand::Compile { references } => {
            for reference in references {
                if puller.store().resolve(&reference).is_none() {
                    let credentials = registry_credentials(
                        &puller,
                        &reference,
                        &LoginArgs::default(),
                        &KubeconfigFlag::default(),
                        &data_dir,
                    )?;
                    let pulled = puller.start(&reference, &credentials).wait().await;
                    pulled.map_err(|error| anyhow::anyhow!("{reference}: {}", error.with_causes()))?;
                }
                coracle_runtime::compile(puller.store(), &reference).await.context(reference.clone())?;
                println!("compiled {reference}");
            }
            Ok(())
        }
        ImageCommand::Inspect { reference } => inspect(&puller, &reference),
    }
}

/// Prints a line, ignoring a broken pipe: `head` and pagers close it early.
fn print_line(text: &str) -> Result<()> {
    match writeln!(std::io::stdout(), "{text}") {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

fn list(puller: &Puller) -> Result<()> {
    print_line(&format!("{:<48} {:<14} {:>10}", "IMAGE", "ID", "SIZE"))?;
    let mut rows = Vec::new();
    for image in puller.store().list() {
        let id: String = image.id.to_hex().chars().take(12).collect();
        // List an untagged image by its digest.
        let names = if image.repo_tags.is_empty() { &image.repo_digests } else { &image.repo_tags };
        rows.extend(names.iter().map(|name| format!("{name:<48} {id:<14} {:>10}", image.size)));
    }
    rows.sort();
    rows.iter().try_for_each(|row| print_line(row))
}

async fn load(puller: &Puller, file: &Path, reference: Option<String>) -> Result<()> {
    let mut magic = [0; 4];
    let opened = std::fs::File::open(file).and_then(|mut file| file.read(&mut magic));
    opened.with_context(|| format!("failed to read {}", file.display()))?;
    if &magic == b"\0asm" {
        let Some(reference) = reference else {
            bail!(
                "an image name is required to load a .wasm file\n\
                 hint: add a name after the file, such as app:v1"
            )
        };
        let wasm = std::fs::read(file).with_context(|| format!("failed to read {}", file.display()))?;
        let image = puller
            .store()
            .load(&wasm, &reference)
            .with_context(|| format!("failed to load {}", file.display()))?;
        println!("{reference} {}", image.id);
        return Ok(());
    }
    let name: Option<Reference> = reference.map(|reference| reference.parse()).transpose()?;
    let loaded = puller.load_archive(file, name.as_ref()).await;
    for (name, image) in loaded.with_context(|| format!("failed to load {}", file.display()))? {
        println!("{name} {}", image.id);
    }
    Ok(())
}

async fn push(
    puller: &Puller,
    source: &str,
    reference: Option<String>,
    login: &LoginArgs,
    kubeconfig: &KubeconfigFlag,
    data_dir: &Path,
) -> Result<()> {
    let file = Path::new(source).is_file();
    let target = match reference {
        Some(reference) => with_default_registry(&reference),
        None if file => bail!(
            "an image name is required to push {source}\n\
             hint: add a name after the file, such as team/app:v1"
        ),
        None => with_default_registry(source),
    };
    let credentials = registry_credentials(puller, &target, login, kubeconfig, data_dir)?;
    let progress = Progress::default();
    let digest = if file {
        let module = std::fs::read(source).with_context(|| format!("failed to read {source}"))?;
        if let Err(error) = ModuleReport::of(&module) {
            bail!("{source} is not a WebAssembly module: {error}");
        }
        with_progress(&progress, puller.push_module(module.into(), &target, &credentials, &progress)).await
    } else {
        with_progress(&progress, puller.push(source, &target, &credentials, &progress)).await
    };
    println!("{target} {}", digest.with_context(|| format!("failed to push {target}"))?);
    Ok(())
}

/// Prefixes the cluster's registry to a name that has no registry host.
fn with_default_registry(name: &str) -> String {
    let first = name.split('/').next().unwrap_or_default();
    let has_host = name.contains('/') && (first.contains(['.', ':']) || first == "localhost");
    if has_host { name.to_owned() } else { format!("{CLUSTER_REGISTRY}/{name}") }
}

/// Returns the credentials for an image's registry, from the flags, the kubeconfig or a stored login.
fn registry_credentials(
    puller: &Puller,
    image: &str,
    login: &LoginArgs,
    kubeconfig: &KubeconfigFlag,
    data_dir: &Path,
) -> Result<Credentials> {
    if let Some(username) = &login.username {
        let mut password = String::new();
        std::io::stdin().read_to_string(&mut password).context("failed to read the password from stdin")?;
        return Ok(Credentials::basic(username, password.trim_end_matches(['\r', '\n'])));
    }
    if image.starts_with(&format!("{CLUSTER_REGISTRY}/")) {
        return use_cluster_registry(puller, &kubeconfig.path(data_dir));
    }
    Ok(stored_credentials(image))
}

/// Returns the credentials stored by `docker login` or `podman login`.
fn stored_credentials(image: &str) -> Credentials {
    let set = |name: &str| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    let files = [
        set("REGISTRY_AUTH_FILE"),
        set("XDG_RUNTIME_DIR").map(|dir| dir.join("containers/auth.json")),
        set("DOCKER_CONFIG").map(|dir| dir.join("config.json")),
        set("HOME").map(|dir| dir.join(".docker/config.json")),
    ];
    let texts = files.into_iter().flatten().filter_map(|file| std::fs::read(file).ok());
    let secrets: Vec<Secret> = texts
        .map(|text| Secret {
            data: Some([(".dockerconfigjson".to_owned(), ByteString(text))].into()),
            ..Secret::default()
        })
        .collect();
    let found = credentials::logins(&secrets, image).into_iter().next();
    let found = found.map(|(login, _)| login).unwrap_or_default();
    Credentials {
        username: found.username,
        password: found.password,
        identity_token: found.identity_token,
        registry_token: found.registry_token,
    }
}

/// Awaits `transfer`, showing its progress if stderr is a terminal.
async fn with_progress<T>(progress: &Progress, transfer: impl Future<Output = T>) -> T {
    let mut transfer = std::pin::pin!(transfer);
    let is_terminal = std::io::stderr().is_terminal();
    loop {
        match tokio::time::timeout(PROGRESS_INTERVAL, &mut transfer).await {
            Ok(done) => {
                if is_terminal {
                    eprint!("\r\x1b[K");
                }
                return done;
            }
            Err(_) if is_terminal => {
                let (done, total) = progress.done_and_total_bytes();
                eprint!("\r\x1b[K{:.1} of {:.1} MB", done as f64 / 1e6, total as f64 / 1e6);
                let _ = std::io::stderr().flush();
            }
            Err(_) => {}
        }
    }
}

fn inspect(puller: &Puller, reference: &str) -> Result<()> {
    let store = puller.store();
    let details = match store.resolve(reference) {
        Some(found) => {
            let image = store.image(&found)?;
            let mut modules = Vec::new();
            for module in &image.modules {
                let mut report = module_report(&store.module(&module.digest)?)?;
                report["path"] = json!(module.path);
                report["digest"] = json!(module.digest);
                modules.push(report);
            }
            json!({
                "id": found.id,
                "tags": found.repo_tags,
                "digests": found.repo_digests,
                "size": found.size,
                "platform": image.platform,
                "config": image.run,
                "modules": modules,
            })
        }
        None if Path::new(reference).is_file() => {
            module_report(&std::fs::read(reference).with_context(|| format!("failed to read {reference}"))?)?
        }
        None => bail!("no image or file named {reference}"),
    };
    print_line(&serde_json::to_string_pretty(&details)?)
}

fn module_report(module: &[u8]) -> Result<Value> {
    let report =
        ModuleReport::of(module).map_err(|error| anyhow::anyhow!("invalid WebAssembly module: {error}"))?;
    Ok(serde_json::to_value(report)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_to_cluster_registry() {
        for (given, full) in [
            ("team/app:v1", "coracle.local/team/app:v1"),
            ("app:v1", "coracle.local/app:v1"),
            ("registry.example/app:v1", "registry.example/app:v1"),
            ("localhost/app", "localhost/app"),
            ("host:5000/app", "host:5000/app"),
        ] {
            assert_eq!(with_default_registry(given), full);
        }
    }
}
