//! Modes, owners and users for core modules: what `coracle:permissions` is to components.
//!
//! | imported from `coracle_permissions` | does |
//! |---|---|
//! | `identity(numbers, count, used) -> errno` | writes the uid, gid and supplementary gids to `numbers`, at most `count` of them, and their total number to `used` |
//! | `path_permissions_get(path, length, lookupflags, permissions) -> errno` | writes the mode, uid and gid of the file at an absolute path to `permissions` |
//! | `path_mode_set(path, length, mode) -> errno` | changes the mode of the file at an absolute path |
//!
//! All numbers have 32 bits.

use super::abi::Errno;
use super::paths::follows_symlinks;
use super::{Call, Result};
use crate::files::{Credentials, PATH_BYTES_MAX, Permissions};
use crate::permissions::{SETTABLE_MODE_BITS, with_path};

pub(super) fn identity(call: &mut Call<'_>, numbers: u32, count: u32, used: u32) -> Result<()> {
    let credentials =
        call.guest.root().map(|root| Credentials::clone(root.credentials())).unwrap_or_default();
    let all: Vec<u32> = [credentials.user, credentials.group].into_iter().chain(credentials.groups).collect();
    let bytes: Vec<u8> = all.iter().take(count as usize).flat_map(|number| number.to_le_bytes()).collect();
    call.memory.write(numbers, &bytes)?;
    call.memory.write_u32(used, all.len() as u32)
}

pub(super) async fn path_permissions_get(
    call: &mut Call<'_>,
    path: u32,
    length: u32,
    lookup: u32,
    permissions: u32,
) -> Result<()> {
    let path = call.memory.read_string(path, length, PATH_BYTES_MAX)?;
    let follow = follows_symlinks(lookup)?;
    let operation = move |base: &crate::files::BaseDirectory, path: &str, credentials: &Credentials| {
        base.permissions(path, follow, credentials)
    };
    let Permissions { mode, user, group } = with_path(call.guest.root(), path, operation).await?;
    let bytes: Vec<u8> = [mode, user, group].into_iter().flat_map(u32::to_le_bytes).collect();
    call.memory.write(permissions, &bytes)
}

pub(super) async fn path_mode_set(call: &mut Call<'_>, path: u32, length: u32, mode: u32) -> Result<()> {
    let path = call.memory.read_string(path, length, PATH_BYTES_MAX)?;
    if mode & !SETTABLE_MODE_BITS != 0 {
        return Err(Errno::Inval.into());
    }
    let set = with_path(call.guest.root(), path, move |base, path, credentials| {
        base.set_mode(path, mode, credentials)
    });
    Ok(set.await?)
}
