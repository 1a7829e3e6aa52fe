//! `coracle image`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{DataDirArg, KubeconfigFlag};

/// `coracle image`.
#[derive(Debug, Args)]
pub struct ImageArgs {
    /// Where the node's state lives.
    #[command(flatten)]
    pub dir: DataDirArg,
    /// What to do.
    #[command(subcommand)]
    pub command: ImageCommand,
}

/// What can be done with images.
#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// List images.
    Ls,
    /// Pull an image from a registry, as the node itself would.
    Pull {
        /// Its name.
        reference: String,
        /// Who pulls.
        #[command(flatten)]
        login: LoginArgs,
    },
    /// Push a .wasm file or an image of this node to a registry.
    Push {
        /// The file, or the image's name.
        source: String,
        /// The name to push it under. One without a registry, such as team/app:v1, belongs to the
        /// cluster's own, where every node finds it as coracle.local/team/app:v1.
        reference: Option<String>,
        /// Who pushes.
        #[command(flatten)]
        login: LoginArgs,
        /// Kubeconfig of the cluster that `coracle.local` is; default: that of the data directory.
        #[command(flatten)]
        kubeconfig: KubeconfigFlag,
    },
    /// Import a .wasm file, or an archive as `save`, docker and podman write them.
    Load {
        /// The file.
        file: PathBuf,
        /// Its name, for example `app:v1`. Archives name their images themselves.
        reference: Option<String>,
    },
    /// Write images into an archive (an OCI layout in a tar).
    Save {
        /// The archive.
        #[arg(short, long, value_name = "FILE")]
        output: PathBuf,
        /// Their names.
        #[arg(required = true)]
        references: Vec<String>,
    },
    /// Remove images.
    Rm {
        /// Their names or ids.
        #[arg(required = true)]
        references: Vec<String>,
    },
    /// Compile images ahead of their first containers, which large ones take minutes for. Those that
    /// are not on this node are pulled.
    Compile {
        /// Their names.
        #[arg(required = true)]
        references: Vec<String>,
    },
    /// Show what an image or a .wasm file is: what it needs and offers, and who made it.
    Inspect {
        /// A name, an id or a file.
        reference: String,
    },
}

/// Credentials for a registry; without, those of `docker login` and `podman login` are used.
#[derive(Debug, Clone, Default, Args)]
pub struct LoginArgs {
    /// Name.
    #[arg(long, short, requires = "password_stdin")]
    pub username: Option<String>,
    /// Read the password from the standard input.
    #[arg(long, requires = "username")]
    pub password_stdin: bool,
}
