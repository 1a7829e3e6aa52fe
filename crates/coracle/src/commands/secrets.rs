//! `coracle secrets`: the keys that Secrets are encrypted with.

use anyhow::Result;
use coracle_pki::Pki;

use crate::cli::{SecretsArgs, SecretsCommand};

pub(super) fn run(arguments: &SecretsArgs) -> Result<()> {
    let SecretsCommand::RotateKeys { dir } = &arguments.command;
    let keys = dir.data_dir.join("pki");
    Pki::rotate_encryption_key(&keys)?;
    println!("added a new encryption key to {}", keys.join("encryption.yaml").display());
    println!("restart the server to re-encrypt all Secrets");
    println!("if the cluster has several servers, copy this file to all of them before restarting any");
    Ok(())
}
