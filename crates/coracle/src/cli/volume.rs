//! `coracle volume`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ClusterArgs;

/// What can be done with a local-path volume.
#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// Write what a claim's volume holds to a .tar.gz file.
    Save(VolumeArgs),
    /// Fill the volume of a claim that no pod uses from a .tar.gz file.
    Restore {
        /// Which, and from where.
        #[command(flatten)]
        volume: VolumeArgs,
        /// The node on which the volume is made, for a claim that has none yet.
        #[arg(long)]
        node: Option<String>,
        /// Replace what the volume holds.
        #[arg(long)]
        overwrite: bool,
    },
}

/// A volume and its archive.
#[derive(Debug, Args)]
pub struct VolumeArgs {
    /// Name of the PersistentVolumeClaim.
    pub claim: String,
    /// The archive.
    pub file: PathBuf,
    /// The claim's namespace; default: that of the kubeconfig.
    #[arg(long, short)]
    pub namespace: Option<String>,
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}
