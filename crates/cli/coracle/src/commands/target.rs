//! Selects the cluster that a client command connects to. `docs/reference/cluster-selection.md` describes the rules.
//!
//! The kubeconfig is read once, so all connections of a command go to the same cluster. A command calls
//! [`Target::check`] or [`Target::announce`] before its first request, so that it never changes another kind of cluster.
//! That also selects the server for all later requests.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use coracle_bootstrap::kubeconfig::CurrentContext;
#[cfg(feature = "server")]
use coracle_cli_support::kubeconfig::Entries;
use coracle_client::{api_message, connect, read_kubeconfig, user_agent};
use coracle_hint::WithHint as _;
use coracle_pki::tls;
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::Value;

use super::failover::KnownServers;
use crate::cli::{ClusterArgs, KubeconfigFlag};
use crate::terminal;

/// How long the API server may take to report its version before the command fails.
const VERSION_TIMEOUT: Duration = Duration::from_secs(30);
/// The end of the `gitVersion` that every Coracle API server reports.
const VERSION_SUFFIX: &str = "+coracle";
const START_HINT: &str =
    "start a cluster with `coracle up`, or select one with --context, --kubeconfig or --data-dir";
const UNAVAILABLE_HINT: &str = "try again; if the error persists, run `coracle doctor` on a server";

/// The message of a server that runs, but cannot serve the request, as when it has no quorum to check a token.
#[derive(Debug)]
struct Unavailable(String);

impl std::fmt::Display for Unavailable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// Where the kubeconfig comes from.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// `--kubeconfig` or `KUBECONFIG`, which may be a list.
    Explicit(PathBuf),
    /// `~/.kube/config`.
    Home(PathBuf),
    /// The administrator's kubeconfig in the data directory.
    DataDir(PathBuf),
}

impl Source {
    /// Applies kubectl's rules, and falls back to the data directory if kubectl has no cluster.
    pub(super) fn find(cluster: &ClusterArgs) -> Result<Self> {
        let variable = std::env::var_os("KUBECONFIG").map(PathBuf::from);
        Self::select(&cluster.kubeconfig, &cluster.dir.data_dir, variable, std::env::home_dir())
    }

    fn select(
        flags: &KubeconfigFlag,
        data_dir: &Path,
        variable: Option<PathBuf>,
        home: Option<PathBuf>,
    ) -> Result<Self> {
        let is_set = |path: &PathBuf| !path.as_os_str().is_empty();
        let variable = variable.filter(|path| is_set(path) && !flags.prefers_data_dir);
        if let Some(path) = flags.kubeconfig.clone().filter(is_set).or(variable) {
            return Ok(Self::Explicit(path));
        }
        if !flags.prefers_data_dir
            && let Some(path) = home.map(|home| home.join(".kube/config"))
            && path.try_exists().with_context(|| format!("failed to read {}", path.display()))?
            && (flags.context.is_some() || read_kubeconfig(&path)?.current_context.is_some())
        {
            return Ok(Self::Home(path));
        }
        Ok(Self::DataDir(data_dir.join("kubeconfig")))
    }

    fn path(&self) -> &Path {
        let (Self::Explicit(path) | Self::Home(path) | Self::DataDir(path)) = self;
        path
    }
}

/// The selected context of a kubeconfig.
pub(super) struct Target {
    /// The context's name.
    name: String,
    /// The context's server and credentials.
    pub(super) context: CurrentContext,
    /// The merged kubeconfig, whose current context is the selected one.
    kubeconfig: Kubeconfig,
    source: Source,
    data_dir: PathBuf,
    /// The settings for the server that [`Self::identify`] has selected.
    selected: OnceLock<kube::Config>,
}

impl Target {
    /// Reads the kubeconfig and selects the context. Does not contact the cluster.
    pub(super) fn resolve(cluster: &ClusterArgs) -> Result<Self> {
        let source = Source::find(cluster);
        let local = cluster.dir.data_dir.join("kubeconfig");
        let has_other = local.is_file() && !source.as_ref().is_ok_and(|source| source.path() == local);
        source
            .and_then(|source| Self::load(source, cluster))
            .context("failed to load the cluster configuration")
            .hint(if has_other { local_hint(&local) } else { START_HINT.to_owned() })
    }

    fn load(source: Source, cluster: &ClusterArgs) -> Result<Self> {
        let mut kubeconfig = read_kubeconfig(source.path())?;
        let path = source.path().display();
        let name = cluster.kubeconfig.context.clone().or(kubeconfig.current_context.take());
        let name = name.with_context(|| format!("kubeconfig {path} has no current context"))?;
        ensure!(
            kubeconfig.contexts.iter().any(|context| context.name == name),
            "context {name:?} does not exist in kubeconfig {path}"
        );
        kubeconfig.current_context = Some(name.clone());
        let context = CurrentContext::of(kubeconfig.clone(), source.path())?;
        let data_dir = cluster.dir.data_dir.clone();
        Ok(Self { name, context, kubeconfig, source, data_dir, selected: OnceLock::new() })
    }

    /// The context `name` of `entries`, which are about to be saved in the kubeconfig at `path`.
    #[cfg(feature = "server")]
    pub(super) fn unsaved(entries: &Entries, name: &str, path: &Path) -> Result<Self> {
        let kubeconfig = Kubeconfig::from_yaml(&entries.to_yaml()?)?;
        Ok(Self {
            name: name.to_owned(),
            context: CurrentContext::of(kubeconfig.clone(), path)?,
            kubeconfig,
            source: Source::Explicit(path.to_owned()),
            data_dir: path.to_owned(),
            selected: OnceLock::new(),
        })
    }

    /// Fails unless the cluster is a Coracle cluster. Returns a client with the user agent of `component`.
    pub(super) async fn check(&self, component: &str) -> Result<kube::Client> {
        match self.identify(component).await {
            Ok((client, None)) => Ok(client),
            Ok((_, Some(version))) => {
                bail!(
                    anyhow!("{self} is not a Coracle cluster: it runs Kubernetes {version}")
                        .hint(self.hint())
                )
            }
            Err(error) => {
                let hint = if error.is::<Unavailable>() { UNAVAILABLE_HINT.to_owned() } else { self.hint() };
                Err(error.context(format!("failed to connect to {self}")).hint(hint))
            }
        }
    }

    /// Like [`Self::check`], and prints the cluster. For commands that change it.
    pub(super) async fn announce(&self, component: &str) -> Result<kube::Client> {
        let client = self.check(component).await?;
        terminal::note(format_args!("using {self}"));
        Ok(client)
    }

    /// Returns a client, and the server's version unless it is a Coracle server. Every user may read the version.
    pub(super) async fn identify(&self, component: &str) -> Result<(kube::Client, Option<String>)> {
        let known = self.select_server().await?;
        let client = self.unchecked_client(component).await?;
        let request = client.request::<Value>(http::Request::get("/version").body(Vec::new())?);
        let response = tokio::time::timeout(VERSION_TIMEOUT, request).await.context("request timed out")?;
        let info = match response {
            Err(kube::Error::Api(status)) if status.code == 503 => bail!(Unavailable(status.message)),
            response => response.map_err(|error| anyhow!(api_message(&error)))?,
        };
        let version =
            info["gitVersion"].as_str().context("the server did not report a Kubernetes version")?;
        if !version.ends_with(VERSION_SUFFIX) {
            return Ok((client, Some(version.escape_debug().to_string())));
        }

        if let Some(known) = known {
            known.refresh(&client).await;
        }
        Ok((client, None))
    }

    /// Fails over to another server if necessary. A server's own kubeconfig always refers to that server.
    async fn select_server(&self) -> Result<Option<KnownServers>> {
        if self.selected.get().is_some() || self.enclosing_data_dir().is_some() {
            return Ok(None);
        }
        let config = self.config().await?;
        let known = KnownServers::load(&config);
        let selected = match &known {
            Some(known) => known.select(config).await,
            None => config,
        };
        self.selected.get_or_init(|| selected);
        Ok(known)
    }

    /// Points [`Self::context`] at the selected server, for clients that cannot use [`Self::config`].
    pub(super) fn into_selected_context(mut self) -> CurrentContext {
        // Such clients check the certificate against the URL's host.
        if let Some(config) = self.selected.get().filter(|config| config.tls_server_name.is_none()) {
            self.context.server = config.cluster_url.to_string().trim_end_matches('/').to_owned();
        }
        self.context
    }

    /// Returns a client without contacting the cluster. For diagnostics, which only read.
    pub(super) async fn unchecked_client(&self, component: &str) -> Result<kube::Client> {
        Ok(connect::remote_with_config(self.config().await?, (&user_agent(component)).into())?)
    }

    /// Returns the connection settings, for commands that need another kind of client.
    pub(super) async fn config(&self) -> Result<kube::Config> {
        if let Some(config) = self.selected.get() {
            return Ok(config.clone());
        }
        Ok(connect::load_config(self.kubeconfig.clone(), &KubeConfigOptions::default()).await?)
    }

    /// Whether `dir` is the data directory of one of the cluster's servers. A cluster is recognized by its CA.
    pub(super) fn uses_data_dir(&self, dir: &Path) -> bool {
        let ca = CurrentContext::read(&dir.join("kubeconfig")).and_then(|local| local.ca_pem());
        let (Ok(ca), Ok(own)) = (ca, self.context.ca_pem()) else { return false };
        // A copy of the kubeconfig may predate a renewal of the CA certificate.
        own == ca || tls::fingerprint(&own).is_ok_and(|own| tls::fingerprint(&ca).is_ok_and(|ca| ca == own))
    }

    /// Returns the cluster's data directory, if it contains one of the kubeconfig files.
    pub(super) fn enclosing_data_dir(&self) -> Option<PathBuf> {
        std::env::split_paths(self.source.path())
            .filter_map(|file| Some(file.canonicalize().ok()?.parent()?.to_owned()))
            .find(|dir| dir.join("LOCK").is_file() && self.uses_data_dir(dir))
    }

    /// Explains how to select another cluster, such as the one that `coracle up` runs.
    pub(super) fn hint(&self) -> String {
        let local = self.data_dir.join("kubeconfig");
        if !local.is_file() || self.uses_data_dir(&self.data_dir) {
            return START_HINT.to_owned();
        }
        local_hint(&local)
    }
}

fn local_hint(kubeconfig: &Path) -> String {
    format!(
        "to use the cluster on this machine, run `export KUBECONFIG={}`, or select another with --context",
        kubeconfig.display()
    )
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "context {:?} at {}", self.name, self.context.server)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_the_kubeconfig_as_kubectl_does() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join(".kube/config");
        let select = |flags: &KubeconfigFlag, variable: &str| {
            Source::select(flags, "/data".as_ref(), Some(variable.into()), Some(home.path().to_owned())).ok()
        };
        let none = KubeconfigFlag::default();
        let flag = KubeconfigFlag { kubeconfig: Some("flag".into()), ..KubeconfigFlag::default() };
        let context = KubeconfigFlag { context: Some("work".into()), ..KubeconfigFlag::default() };
        let data_dir = KubeconfigFlag { prefers_data_dir: true, ..KubeconfigFlag::default() };
        let local = Some(Source::DataDir("/data/kubeconfig".into()));
        assert_eq!(select(&none, ""), local);

        std::fs::create_dir(home.path().join(".kube")).unwrap();
        std::fs::write(&file, "current-context: ''").unwrap();
        assert_eq!(select(&none, ""), local);
        assert_eq!(select(&context, ""), Some(Source::Home(file.clone())));

        std::fs::write(&file, "current-context: work").unwrap();
        assert_eq!(select(&none, ""), Some(Source::Home(file.clone())));
        assert_eq!(select(&none, "a:b"), Some(Source::Explicit("a:b".into())));
        assert_eq!(select(&flag, "a:b"), Some(Source::Explicit("flag".into())));
        assert_eq!(select(&data_dir, "a:b"), local);

        std::fs::write(&file, "users: [").unwrap();
        assert_eq!(select(&none, ""), None);
    }
}
