//! `coracle image`: manages the local image store and pushes to registries. The store's index is shared
//! between processes, so these commands work while a cluster is running.

#[cfg(feature = "server")]
pub(super) mod built;
#[cfg(feature = "server")]
mod inspect;
#[cfg(feature = "server")]
mod push;

use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_bootstrap::registry::use_cluster_registry;
use coracle_hint::{Message, WithHint as _};
use coracle_images::local::{open_images, puller};
use coracle_images::{CLUSTER_REGISTRY, Credentials, ImageInfo, Puller, Reference, Store};
use coracle_kubelet::plan::credentials;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;

use super::target::Target;
use crate::cli::{ClusterArgs, ImageArgs, ImageCommand, LoginArgs};
use crate::terminal;

pub(super) async fn run(arguments: ImageArgs) -> Result<()> {
    let cluster = &arguments.cluster;
    let data_dir = &cluster.dir.data_dir;
    let images = data_dir.join("images");
    let uses_store = match &arguments.command {
        #[cfg(feature = "server")]
        ImageCommand::Push { source, .. } => !Path::new(source).is_file(),
        #[cfg(feature = "server")]
        ImageCommand::Built(_) => false,
        _ => true,
    };
    if uses_store {
        coracle_util::datadir::check_format(data_dir)?;
    }
    let puller = puller(open_images(uses_store.then_some(images.as_path()))?, data_dir);
    match arguments.command {
        ImageCommand::Ls => list(puller.store()),
        ImageCommand::Pull { reference, login } => {
            let image = pull(&puller, &reference, &login, cluster).await?;
            println!("{reference} {}", image.id);
            report_store(&images, cluster);
            Ok(())
        }
        #[cfg(feature = "server")]
        ImageCommand::Push { source, reference, login } => {
            push::run(&puller, &source, reference, &login, cluster).await
        }
        ImageCommand::Load { file, reference } => {
            for (name, image) in load(&puller, &file, reference).await? {
                println!("{name} {}", image.id);
            }
            report_store(&images, cluster);
            Ok(())
        }
        ImageCommand::Save { output, overwrite, references } => {
            super::overwrite::check(&output, overwrite)?;
            coracle_images::save(puller.store(), &references, &output)?;
            Ok(())
        }
        ImageCommand::Rm { references } => remove(puller.store(), &references),
        ImageCommand::Compile { references } => {
            for reference in references {
                if puller.store().resolve(&reference).is_none() {
                    pull(&puller, &reference, &LoginArgs::default(), cluster).await?;
                }
                compile(puller.store(), &reference).await?;
                println!("compiled {reference}");
            }
            Ok(())
        }
        #[cfg(feature = "server")]
        ImageCommand::Inspect { reference } => inspect::run(&puller, &reference),
        #[cfg(feature = "server")]
        ImageCommand::Built(command) => built::run(command, cluster).await,
    }
}

/// Prints a line, ignoring a broken pipe: `head` and pagers close it early.
fn print_line(text: &str) -> Result<()> {
    match writeln!(std::io::stdout(), "{text}") {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

fn remove(store: &Store, references: &[String]) -> Result<()> {
    for reference in references {
        if !store.untag(reference)? && !store.remove(reference)? {
            bail!("image {reference} not found");
        }
        println!("removed {reference}");
    }
    Ok(())
}

fn list(store: &Store) -> Result<()> {
    print_line(&format!("{:<48} {:<14} {:>10}", "IMAGE", "ID", "SIZE"))?;
    let mut rows = Vec::new();
    for image in store.list() {
        let id: String = image.id.to_hex().chars().take(12).collect();
        // List an untagged image by its digest.
        let names = if image.repo_tags.is_empty() { &image.repo_digests } else { &image.repo_tags };
        rows.extend(names.iter().map(|name| format!("{name:<48} {id:<14} {:>10}", image.size)));
    }
    rows.sort();
    rows.iter().try_for_each(|row| print_line(row))
}

/// Reports where images were stored, and warns if the selected cluster does not use that data directory.
fn report_store(images: &Path, cluster: &ClusterArgs) {
    terminal::note(format!("stored in {}, for nodes that use this data directory", images.display()));
    if let Ok(target) = Target::resolve(cluster)
        && !target.uses_data_dir(&cluster.dir.data_dir)
    {
        terminal::warning(format!("the cluster of {target} may not use this data directory"));
        terminal::hint("use `coracle image push` to make an image available to every node of that cluster");
    }
}

async fn pull(
    puller: &Puller,
    reference: &str,
    login: &LoginArgs,
    cluster: &ClusterArgs,
) -> Result<ImageInfo> {
    let pull =
        puller.start(reference, &registry_credentials(puller, reference, login, cluster, false).await?);
    let progress = pull.progress.clone();
    let image = terminal::with_progress(format!("Pulling {reference}"), &progress, pull.wait()).await;
    image.map_err(|error| anyhow::anyhow!("failed to pull {reference}: {}", error.with_causes()))
}

async fn compile(store: &Store, reference: &str) -> Result<()> {
    let _spinner = terminal::spinner(format!("Compiling {reference}"));
    let compiled = coracle_engine::compile(store, reference).await;
    compiled.with_context(|| format!("failed to compile {reference}"))
}

/// Compiles a loaded image into the code cache of a cluster, with the compiler that the cluster would use.
#[cfg(feature = "server")]
pub(super) async fn compile_for(
    cluster: &coracle_named_clusters::launch::Ready,
    reference: &str,
) -> Result<()> {
    let Some(code) = &cluster.code_cache_dir else {
        terminal::warning(format!(
            "the cluster has no code cache, so the first pod will compile {reference}"
        ));
        return Ok(());
    };
    if let Some(bytes) = cluster.winch_threshold {
        coracle_engine::settings::set_winch_threshold(bytes);
    }
    coracle_images::local::set_code_cache_dir(code);
    let store = open_images(Some(&cluster.data_dir.join("images")))?;
    let found = store.resolve(reference).with_context(|| format!("image {reference} not found"))?;
    match compile(&store, reference).await {
        // The module that failed may be one that never runs.
        Err(error) if store.image(&found)?.modules.len() > 1 => {
            terminal::warning(terminal::describe(&error).0)
        }
        other => other?,
    }
    Ok(())
}

/// Imports a module or an archive into the cluster that uses `data_dir`. Returns the names of the images.
#[cfg(feature = "server")]
pub(super) async fn load_into(
    data_dir: &Path,
    file: &Path,
    reference: Option<String>,
) -> Result<Vec<String>> {
    coracle_util::datadir::check_format(data_dir)?;
    // Each node enforces its own limit when it pulls an image.
    coracle_images::set_module_bytes_max(usize::MAX);
    let puller = puller(open_images(Some(&data_dir.join("images")))?, data_dir);
    Ok(load(&puller, file, reference).await?.into_iter().map(|(name, _)| name).collect())
}

/// Imports a module, an archive or a built image. Returns the imported images and their names.
async fn load(puller: &Puller, file: &Path, reference: Option<String>) -> Result<Vec<(String, ImageInfo)>> {
    let _spinner = terminal::spinner(format!("Loading {}", file.display()));
    #[cfg(feature = "server")]
    let exported = if file.is_file() { None } else { built::export(&file.to_string_lossy())? };
    #[cfg(feature = "server")]
    let file = exported.as_ref().map_or(file, |archive| archive.path());
    let mut magic = [0; 4];
    let opened = std::fs::File::open(file).and_then(|mut file| file.read(&mut magic));
    opened.with_context(|| format!("failed to read {}", file.display()))?;
    if &magic == b"\0asm" {
        let Some(reference) = reference else {
            bail!(
                anyhow!("an image name is required to load a .wasm file")
                    .hint("add a name after the file: `coracle image load app.wasm app:v1`, or `--image app.wasm=app:v1`")
            )
        };
        let wasm = std::fs::read(file).with_context(|| format!("failed to read {}", file.display()))?;
        let image = puller
            .load_module(wasm.into(), &reference)
            .with_context(|| format!("failed to load {}", file.display()))?;
        return Ok(vec![(reference, image)]);
    }
    let name: Option<Reference> = reference.map(|reference| reference.parse()).transpose()?;
    let loaded = puller.load_archive(file, name.as_ref()).await;
    let loaded = loaded.with_context(|| format!("failed to load {}", file.display()))?;
    Ok(loaded.into_iter().map(|(name, image)| (name.to_string(), image)).collect())
}

fn is_in_cluster_registry(image: &str) -> bool {
    image.starts_with(&format!("{CLUSTER_REGISTRY}/"))
}

/// Returns the credentials for an image's registry, from the flags, the kubeconfig or a stored login.
async fn registry_credentials(
    puller: &Puller,
    image: &str,
    login: &LoginArgs,
    cluster: &ClusterArgs,
    is_push: bool,
) -> Result<Credentials> {
    if let Some(username) = &login.username {
        let mut bytes = Vec::new();
        let password =
            std::io::stdin().read_to_end(&mut bytes).and_then(|_| coracle_util::text::decode(&bytes));
        let password = password.context("failed to read the password from stdin")?;
        return Ok(Credentials::basic(username, password.trim_end_matches(['\r', '\n'])));
    }
    if is_in_cluster_registry(image) {
        let target = Target::resolve(cluster)?;
        match is_push {
            true => target.announce("image").await?,
            false => target.check("image").await?,
        };
        return use_cluster_registry(puller, &target.into_selected_context());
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
    let texts = files.into_iter().flatten().filter_map(|file| read_login_file(&file));
    let secrets: Vec<Secret> = texts
        .map(|text| Secret {
            data: Some([(".dockerconfigjson".to_owned(), ByteString(text.into_bytes()))].into()),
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

/// A file that cannot be used gets only a warning, because the image may need no credentials.
fn read_login_file(file: &Path) -> Option<String> {
    match coracle_util::text::read(file) {
        Ok(text) => Some(text),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => {
            let message = Message::new(format!("failed to read {}: {error}", file.display()));
            terminal::warning(message.hint(coracle_hint::hints(&error)));
            None
        }
    }
}
