//! `coracle secrets`: the keys that Secrets are encrypted with.

use anyhow::Result;
use coracle_pki::Pki;

use crate::cli::{SecretsArgs, SecretsCommand};

pub(super) fn run(arguments: &SecretsArgs) -> Result<()> {
    let SecretsCommand::RotateKeys { dir } = &arguments.command;
    let keys = dir.data_dir.join("pki");
    Pki::rotate_encryption_key(&keys)?;
    println!("added a new encryption key to {}", keys.join("encryption.yaml").display());
    println!(
        "to re-encrypt all Secrets: stop all servers, copy this file to every other server, then start them"
    );
    println!("do not use a rolling restart: running servers cannot read Secrets encrypted with the new key");
    Ok(())
}
