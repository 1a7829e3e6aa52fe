//! `coracle app backup`.

use std::path::PathBuf;

use clap::Subcommand;

/// The subcommands of `coracle app backup`.
#[derive(Debug, Subcommand)]
pub enum AppBackupCommand {
    /// Back up an application's volume now, and print the backup's name.
    Create,
    /// List the backups of an application's volume, newest first.
    List,
    /// Download a backup as a .tar.gz archive, which is encrypted if the server encrypts backups.
    Download {
        /// Name of the backup [default: the newest].
        backup: Option<String>,
        /// Write the archive to this file [default: the backup's name].
        #[arg(long, short, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Replace the file if it exists.
        #[arg(long)]
        overwrite: bool,
    },
}
