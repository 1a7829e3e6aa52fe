//! `coracle image`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ClusterArgs;

/// `coracle image`.
#[derive(Debug, Args)]
pub struct ImageArgs {
    /// The target cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// The subcommand.
    #[command(subcommand)]
    pub command: ImageCommand,
}

/// Subcommands of `coracle image`.
#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// List the images in the local image store.
    Ls,
    /// Pull an image from a registry into the local image store.
    Pull {
        /// Image to pull.
        reference: String,
        /// Registry credentials.
        #[command(flatten)]
        login: LoginArgs,
    },
    /// Push a .wasm file, a Spin application or a local image to the cluster registry or another registry.
    #[cfg(feature = "server")]
    Push {
        /// Path to a .wasm file, a spin.toml or an archive from `coracle build`, or the name of a local image.
        source: String,
        /// Target image name; required when pushing a file.
        ///
        /// A name without a registry host, such as `team/app:v1`, is pushed to the cluster registry.
        ///
        /// Pods in the `team` namespace can then use it as `coracle.local/team/app:v1`.
        reference: Option<String>,
        /// Registry credentials.
        #[command(flatten)]
        login: LoginArgs,
    },
    /// Import a .wasm file or an image archive into the local image store.
    ///
    /// Accepts archives from `coracle image save`, `docker save` and `podman save`.
    #[cfg_attr(
        feature = "server",
        doc = "\nTo make an image available to nodes on other machines, use `coracle image push`."
    )]
    Load {
        /// Path to a .wasm file or an image archive
        #[cfg_attr(feature = "server", doc = "(or the name of an image from `coracle build --tag`)")]
        file: PathBuf,
        /// Image name, e.g. `app:v1`; required for a .wasm file.
        reference: Option<String>,
    },
    /// Export images to a tar archive in the OCI image layout.
    Save {
        /// Path of the archive to write.
        #[arg(short, long, value_name = "FILE")]
        output: PathBuf,
        /// Replace the archive if it exists.
        #[arg(long)]
        overwrite: bool,
        /// Images to export.
        #[arg(required = true)]
        references: Vec<String>,
    },
    /// Remove images from the local image store.
    Rm {
        /// Names or IDs of the images to remove.
        #[arg(required = true)]
        references: Vec<String>,
    },
    /// Compile images ahead of time, so that their first containers start quickly.
    ///
    /// Missing images are pulled first. Large modules can take minutes to compile.
    Compile {
        /// Images to compile.
        #[arg(required = true)]
        references: Vec<String>,
    },
    /// Show the imports, exports and metadata of an image or a .wasm file.
    #[cfg(feature = "server")]
    Inspect {
        /// Image name, image ID or path to a .wasm file.
        reference: String,
    },
    /// Manage the images from `coracle build --tag`, which belong to no cluster.
    #[command(subcommand)]
    #[cfg(feature = "server")]
    Built(super::BuiltCommand),
}

/// Registry credentials. Defaults to those stored by `docker login` or `podman login`.
#[derive(Debug, Clone, Default, Args)]
pub struct LoginArgs {
    /// Registry user name [default: from `docker login` or `podman login`].
    #[arg(long, short, requires = "password_stdin")]
    pub username: Option<String>,
    /// Read the registry password from stdin.
    #[arg(long, requires = "username")]
    pub password_stdin: bool,
}
