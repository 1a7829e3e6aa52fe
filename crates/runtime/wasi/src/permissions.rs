//! `coracle:permissions/permissions` for components. The interface and its promises are in
//! `wit/permissions/permissions.wit`; for core modules it is in `preview1::permissions`.

use std::sync::Arc;

use wasmtime::component::{HasData, Linker};
use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode as FileError;

use crate::blocking::spawn_blocking;
use crate::files::{BaseDirectory, ContainerFs, Credentials, FileResult, Permissions};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/permissions",
        world: "coracle:permissions/imports",
        imports: { default: async | trappable },
    });
}

use generated::coracle::permissions::permissions::{self, ErrorCode, FilePermissions, Host, Identity};

/// Mode bits that guests may set. Setuid and setgid are excluded: meaningless to a guest, but effective on
/// the host.
pub(crate) const SETTABLE_MODE_BITS: u32 = 0o1777;

/// Host state for the `coracle:permissions` bindings. Without `root` the guest has no files.
pub(crate) struct PermissionsView<'a> {
    pub(crate) root: Option<&'a ContainerFs>,
}

struct HasPermissions;

impl HasData for HasPermissions {
    type Data<'a> = PermissionsView<'a>;
}

pub(crate) fn add_to_linker<T: Send + 'static>(
    linker: &mut Linker<T>,
    view: fn(&mut T) -> PermissionsView<'_>,
) -> wasmtime::Result<()> {
    permissions::add_to_linker::<T, HasPermissions>(linker, view)
}

impl From<FileError> for ErrorCode {
    fn from(code: FileError) -> Self {
        match code {
            FileError::NoEntry | FileError::NotDirectory => Self::NoEntry,
            FileError::Access => Self::Access,
            FileError::NotPermitted => Self::NotPermitted,
            FileError::ReadOnly => Self::ReadOnly,
            FileError::Invalid => Self::Invalid,
            _ => Self::Other,
        }
    }
}

/// Runs an operation on an absolute path, on the blocking pool.
pub(crate) async fn with_path<T: Send + 'static>(
    root: Option<&ContainerFs>,
    path: String,
    operation: impl FnOnce(&BaseDirectory, &str, &Credentials) -> FileResult<T> + Send + 'static,
) -> FileResult<T> {
    let root = root.ok_or(FileError::NoEntry)?;
    let base = root.root_directory();
    let credentials = Arc::clone(root.credentials());
    spawn_blocking(move || match path.trim_start_matches('/') {
        "" => operation(&base, ".", &credentials),
        path => operation(&base, path, &credentials),
    })
    .await
}

impl Host for PermissionsView<'_> {
    async fn own_identity(&mut self) -> wasmtime::Result<Identity> {
        let credentials = self.root.map(|root| Credentials::clone(root.credentials())).unwrap_or_default();
        Ok(Identity { user: credentials.user, group: credentials.group, groups: credentials.groups })
    }

    async fn get(
        &mut self,
        path: String,
        follow: bool,
    ) -> wasmtime::Result<Result<FilePermissions, ErrorCode>> {
        let found = with_path(self.root, path, move |base, path, credentials| {
            base.permissions(path, follow, credentials)
        })
        .await;
        let convert = |Permissions { mode, user, group }| FilePermissions { mode, user, group };
        Ok(found.map(convert).map_err(Into::into))
    }

    async fn set_mode(&mut self, path: String, mode: u32) -> wasmtime::Result<Result<(), ErrorCode>> {
        if mode & !SETTABLE_MODE_BITS != 0 {
            return Ok(Err(ErrorCode::Invalid));
        }
        let set =
            with_path(self.root, path, move |base, path, credentials| base.set_mode(path, mode, credentials))
                .await;
        Ok(set.map_err(Into::into))
    }
}
