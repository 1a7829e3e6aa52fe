//! The `--kubeconfig` and `--context` flags that all client commands share.

use std::path::PathBuf;

use clap::Args;
use clap::builder::{NonEmptyStringValueParser, OsStringValueParser, TypedValueParser};

/// Selects the cluster that a client command connects to.
#[derive(Debug, Clone, Default, Args)]
pub struct KubeconfigFlag {
    /// Path to the kubeconfig [default: `KUBECONFIG`, or `~/.kube/config`].
    ///
    /// The kubeconfig in the data directory is used instead if you pass `--data-dir`, or if `KUBECONFIG` is unset and
    /// `~/.kube/config` has no current context.
    #[arg(long, global = true, value_name = "FILE", value_parser = path_or_empty())]
    pub kubeconfig: Option<PathBuf>,
    /// Name of the kubeconfig context to use [default: the current context].
    #[arg(long, global = true, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub context: Option<String>,
    /// Whether the user selected the cluster by its data directory.
    #[arg(skip)]
    pub prefers_data_dir: bool,
}

/// A path parser that also accepts the empty string, which means unset, as in kubectl.
fn path_or_empty() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}
