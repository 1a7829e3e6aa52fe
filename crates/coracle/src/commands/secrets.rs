//! `coracle secrets`: the keys that Secrets are encrypted with.

use anyhow::Result;
use coracle_pki::Pki;

use crate::cli::{SecretsArgs, SecretsCommand};

pub(super) fn run(arguments: &SecretsArgs) -> Result<()> {
    let SecretsCommand::RotateKeys { dir } = &arguments.command;
    let keys = dir.data_dir.join("pki");
    Pki::rotate_encryption_key(&keys)?;
    println!("a new key is in {}", keys.join("encryption.yaml").display());
    println!("restart the server: it encrypts all Secrets anew");
    println!("of several servers, give each the same file before the first one is restarted");
    Ok(())
}
