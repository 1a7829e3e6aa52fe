//! The `--kubeconfig` flag that all client commands share.

use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};

/// Selects the cluster that a client command connects to.
#[derive(Debug, Clone, Default, Args)]
pub struct KubeconfigFlag {
    /// Path to the kubeconfig of the cluster to connect to.
    #[arg(long, global = true, env = "KUBECONFIG", value_name = "FILE", value_parser = path_or_empty())]
    kubeconfig: Option<PathBuf>,
}

impl KubeconfigFlag {
    /// Returns the value of `--kubeconfig` or `KUBECONFIG`, which may be a list. `None` if unset or empty.
    #[must_use]
    pub fn explicit_path(&self) -> Option<&Path> {
        self.kubeconfig.as_deref().filter(|path| !path.as_os_str().is_empty())
    }

    /// Returns the explicit kubeconfig, falling back to the data directory's. The file need not exist.
    #[must_use]
    pub fn path(&self, data_dir: &Path) -> PathBuf {
        self.explicit_path().map_or_else(|| data_dir.join("kubeconfig"), Path::to_owned)
    }
}

/// A path parser that also accepts the empty string, which in `KUBECONFIG` means unset.
fn path_or_empty() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}
