//! Where the images of this process come from: its store, the folders that configure registries, and the
//! cluster's own registry.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use base64::Engine as _;
use coracle_images::{ClusterRegistry, Credentials, PullConfig, Puller, Store};
use coracle_kubelet::ImagePulls;
use coracle_pki::{Credential, tls};
use serde_json::Value;

/// Where a machine's administrator configures registries for all its users.
const SYSTEM: &str = "/etc/coracle";

/// Opens the image store of this process: in `dir`, or in memory. The samples are part of it.
///
/// # Errors
/// When the directory cannot be used.
pub fn open_images(dir: Option<&Path>) -> Result<Store> {
    with_samples(match dir {
        Some(_) => Store::open(dir),
        None => Store::ephemeral(None, shared_code().as_deref()),
    })
}

/// Opens the image store of an ephemeral cluster in its temporary `dir`, where `coracle image load` reaches it.
///
/// # Errors
/// When the directory cannot be used.
pub fn open_ephemeral_images(dir: &Path) -> Result<Store> {
    with_samples(Store::ephemeral(Some(dir), shared_code().as_deref()))
}

fn with_samples(store: Result<Store, coracle_images::OpenError>) -> Result<Store> {
    let store = store.context("the image store cannot be opened")?;
    coracle_images::samples::register(&store)?;
    Ok(store)
}

/// Where the clusters of this user that keep nothing have their compiled code, so that each module is compiled once
/// for all of them: `$XDG_CACHE_HOME/coracle/code` or `~/.cache/coracle/code`.
fn shared_code() -> Option<PathBuf> {
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let base = set("XDG_CACHE_HOME").or_else(|| Some(set("HOME")?.join(".cache")))?;
    Some(base.join("coracle/code"))
}

/// Pulls into a store as `<data-dir>` and the machine say: `certs.d/<registry>/hosts.toml` for mirrors
/// and the like, `policy.json` for whose signatures images need.
#[must_use]
pub fn puller(store: Store, data_dir: &Path) -> Puller {
    let folders = [data_dir, Path::new(SYSTEM)];
    let config = PullConfig {
        hosts: folders.map(|folder| folder.join("certs.d")).to_vec(),
        policies: folders.map(|folder| folder.join("policy.json")).to_vec(),
    };
    Puller::new(store, config)
}

/// With which secrets the images of a data directory were pulled.
#[must_use]
pub fn pulls(data_dir: &Path) -> ImagePulls {
    ImagePulls::open(data_dir.join("image-pulls.json"))
}

/// The kubeconfig to use, which may be a list: the one that is given, or else that of the data directory.
pub(crate) fn kubeconfig_path(given: Option<&Path>, data_dir: &Path) -> PathBuf {
    given.filter(|it| !it.as_os_str().is_empty()).map_or_else(|| data_dir.join("kubeconfig"), Path::to_owned)
}

/// Lets `puller` reach the registry of the cluster that a kubeconfig names, and says who its user is there.
///
/// # Errors
/// When the file cannot be read, or lacks a server or an authority.
pub(crate) fn join_registry(puller: &Puller, kubeconfig: &Path) -> Result<Credentials> {
    let (ClusterRegistry { url, tls }, credentials) = of_kubeconfig(kubeconfig)
        .context("images of the cluster need its kubeconfig: tell it with --kubeconfig or KUBECONFIG")?;
    puller.join(coracle_uplink::Dialer::default(), tls, move || vec![url.clone()]);
    Ok(credentials)
}

/// How the user of a kubeconfig reaches the registry of its cluster.
///
/// # Errors
/// When the file cannot be read, or names no server.
pub fn of_kubeconfig(path: &Path) -> Result<(ClusterRegistry, Credentials)> {
    let config = serde_json::to_value(coracle_client::read_kubeconfig(path)?)?;
    let named = |list: &str, name: &Value| {
        let entries = config.get(list)?.as_array()?;
        entries.iter().find(|entry| entry.get("name") == Some(name))
    };
    let context = named("contexts", &config["current-context"]).map(|entry| &entry["context"]);
    let context = context.with_context(|| format!("{} has no current context", path.display()))?;
    let cluster =
        named("clusters", &context["cluster"]).map(|entry| &entry["cluster"]).unwrap_or(&Value::Null);
    let user = named("users", &context["user"]).map(|entry| &entry["user"]).unwrap_or(&Value::Null);
    let pem = |of: &Value, key: &str| -> Result<Option<String>> {
        if let Some(data) = of.get(format!("{key}-data")).and_then(Value::as_str) {
            let bytes = base64::engine::general_purpose::STANDARD.decode(data);
            return Ok(Some(String::from_utf8(bytes.with_context(|| format!("{key}-data"))?)?));
        }
        let Some(file) = of.get(key).and_then(Value::as_str) else { return Ok(None) };
        Ok(Some(std::fs::read_to_string(file).with_context(|| file.to_owned())?))
    };
    let url = cluster.get("server").and_then(Value::as_str);
    let url = url.with_context(|| format!("{} names no server", path.display()))?.to_owned();
    let identity = match (pem(user, "client-certificate")?, pem(user, "client-key")?) {
        (Some(cert_pem), Some(key_pem)) => Some(Credential { cert_pem, key_pem }),
        _ => None,
    };
    let token = user.get("token").and_then(Value::as_str).unwrap_or_default();
    if identity.is_none() && token.is_empty() {
        bail!("{} has neither a client certificate nor a token", path.display());
    }
    let tls = match pem(cluster, "certificate-authority")? {
        Some(ca_pem) => tls::client(identity.as_ref(), &ca_pem)?,
        None => bail!("{} names no authority of the server", path.display()),
    };
    let credentials = Credentials { registry_token: token.to_owned(), ..Credentials::default() };
    Ok((ClusterRegistry { url, tls }, credentials))
}
