//! `coracle backup volume`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ClusterArgs;

/// Subcommands of `coracle backup volume`.
#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// Back up the contents of a PersistentVolumeClaim to a .tar.gz file.
    Create {
        /// The claim and the archive.
        #[command(flatten)]
        volume: VolumeArgs,
        /// Replace the archive if it exists.
        #[arg(long)]
        overwrite: bool,
    },
    /// Restore a PersistentVolumeClaim from a .tar.gz file.
    ///
    /// The claim must not be in use by a pod. Pods that wait for a missing volume start after the restore.
    Restore {
        /// The claim and the archive.
        #[command(flatten)]
        volume: VolumeArgs,
        /// Node to provision the volume on, if the claim is not bound yet.
        #[arg(long)]
        node: Option<String>,
        /// Replace the existing contents of the volume.
        #[arg(long)]
        overwrite: bool,
    },
}

/// A volume and its archive.
#[derive(Debug, Args)]
pub struct VolumeArgs {
    /// Name of the PersistentVolumeClaim.
    pub claim: String,
    /// Path of the .tar.gz archive.
    pub file: PathBuf,
    /// Namespace of the claim [default: from the kubeconfig].
    #[arg(long, short)]
    pub namespace: Option<String>,
    /// The target cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}
