//! `coracle image push`.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_hint::WithHint as _;
use coracle_images::{AppImage, AppKind, Bundle, CLUSTER_REGISTRY, ModuleReport, Progress, Puller};

use super::registry_credentials;
use crate::cli::{ClusterArgs, LoginArgs};
use crate::terminal;

pub(super) async fn run(
    puller: &Puller,
    source: &str,
    reference: Option<String>,
    login: &LoginArgs,
    cluster: &ClusterArgs,
) -> Result<()> {
    let file = Path::new(source).is_file();
    let target = match reference {
        Some(reference) => with_default_registry(&reference),
        None if file => bail!(
            anyhow!("an image name is required to push {source}")
                .hint("add a name after the file, such as team/app:v1")
        ),
        None => with_default_registry(source),
    };
    let credentials = registry_credentials(puller, &target, login, cluster, true).await?;
    let message = format!("Pushing {target}");
    let progress = Progress::default();
    let digest = if file {
        let push = puller.push_app(pack(source).await?, &target, &credentials, &progress);
        terminal::with_progress(message, &progress, push).await
    } else {
        let push = puller.push(source, &target, &credentials, &progress);
        terminal::with_progress(message, &progress, push).await
    };
    println!("{target} {}", digest.with_context(|| format!("failed to push {target}"))?);
    Ok(())
}

/// Packages a module, a Spin manifest or an application archive.
async fn pack(file: &str) -> Result<AppImage> {
    let app = if file.ends_with(".toml") {
        let bundle = Bundle::of_spin(Path::new(file), &[], &[]).await;
        bundle
            .inspect(|bundle| bundle.warnings.iter().for_each(terminal::warning))
            .and_then(AppImage::from_bundle)
    } else {
        AppImage::from_body(std::fs::read(file).with_context(|| format!("failed to read {file}"))?.into())
    };
    let app = app.with_context(|| format!("failed to pack {file}"))?;
    if let AppKind::Module(_, module) = &app.kind
        && let Err(error) = ModuleReport::of(module)
    {
        bail!("{file} is not a WebAssembly module: {error}");
    }
    Ok(app)
}

/// Prefixes the cluster's registry to a name that has no registry host.
fn with_default_registry(name: &str) -> String {
    let first = name.split('/').next().unwrap_or_default();
    let has_host = name.contains('/') && (first.contains(['.', ':']) || first == "localhost");
    if has_host { name.to_owned() } else { format!("{CLUSTER_REGISTRY}/{name}") }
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
