//! WASI 0.1, which core modules import as `wasi_snapshot_preview1`, or as its predecessor `wasi_unstable`.
//! Go, AssemblyScript and most C toolchains support nothing newer.
//!
//! These host functions use the same files, streams, clocks and sockets as components, and keep no state in
//! guest memory. Adapting modules to components was tried and does not work: the adapter keeps its state in
//! memory that guest allocators assume is theirs.
//!
//! Semantics and error codes follow the wasmtime CLI. [`add_to_linker`] lists the functions in specification
//! order; their implementations are grouped by topic in submodules.

mod abi;
mod address;
mod connect;
mod datagrams;
mod descriptors;
mod directory;
mod files;
mod io;
mod math;
mod memory;
mod paths;
mod permissions;
mod poll;
mod process;
mod processes;
mod sockets;
mod termination;

use coracle_pod_network::{BoundSocket, PodNet};
use wasmtime::component::ResourceTable;
use wasmtime::{Caller, Extern, Linker};
use wasmtime_wasi::cli::WasiCliCtxView;
use wasmtime_wasi::clocks::WasiClocksCtxView;
use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;

use crate::files::{ContainerFs, SqliteLocks};
use crate::spawn::Spawner;
pub(crate) use abi::Errno;
use abi::Version;
use descriptors::Descriptors;
use memory::Memory;

/// The module that the functions are imported from.
pub(crate) const MODULE: &str = "wasi_snapshot_preview1";
/// The import module's name in preview 0.
pub(crate) const MODULE_PREVIEW0: &str = "wasi_unstable";
/// The module of Coracle's own functions for sockets.
pub(crate) const MODULE_SOCKETS: &str = "coracle_sockets";
/// The module of Coracle's own functions for starting programs.
pub(crate) const MODULE_PROCESS: &str = "coracle_process";
/// The module of Coracle's own functions for modes, owners and users.
pub(crate) const MODULE_PERMISSIONS: &str = "coracle_permissions";
/// The module of Coracle's own functions for file locks and free space.
pub(crate) const MODULE_FILES: &str = "coracle_files";
/// The module of Coracle's own functions for arithmetic.
pub(crate) const MODULE_MATH: &str = "coracle_math";
/// The import that marks a module as able to serve on preopened sockets.
pub(crate) const ACCEPT: &str = "sock_accept";

/// The store data that the WASI 0.1 functions need.
pub(crate) trait View: Send {
    fn state(&mut self) -> &mut State;
    /// The resource table, in which wasmtime returns the standard streams.
    fn table(&mut self) -> &mut ResourceTable;
    fn cli(&mut self) -> WasiCliCtxView<'_>;
    fn clocks(&mut self) -> WasiClocksCtxView<'_>;
    fn net(&self) -> &PodNet;
    /// The container's files; none for functions.
    fn root(&self) -> Option<&ContainerFs>;
    /// None for functions.
    fn spawner(&self) -> Option<&Spawner>;
}

/// A core module's host state: its file descriptors.
#[derive(Default)]
pub(crate) struct State {
    descriptors: Descriptors,
    /// Number of preopened listening sockets; their descriptors precede the directories.
    listen_fds: u32,
    sqlite_locks: SqliteLocks,
}

impl State {
    /// The number of open file descriptors.
    pub(crate) fn descriptor_count(&self) -> usize {
        self.descriptors.count()
    }

    /// Creates a module's initial state. `sockets` get the first descriptors after the standard streams.
    ///
    /// # Errors
    /// If a standard stream cannot be opened.
    pub(crate) fn new(guest: &mut dyn View, sockets: Vec<BoundSocket>) -> wasmtime::Result<Self> {
        let listen_fds = u32::try_from(sockets.len()).unwrap_or(u32::MAX);
        Ok(Self {
            descriptors: Descriptors::new(guest, sockets)?,
            listen_fds,
            sqlite_locks: SqliteLocks::default(),
        })
    }
}

/// Why a call failed.
#[derive(Debug)]
enum Failure {
    /// Returned to the guest.
    Errno(Errno),
    /// Terminates the guest.
    Trap(wasmtime::Error),
}

impl From<Errno> for Failure {
    fn from(errno: Errno) -> Self {
        Self::Errno(errno)
    }
}

impl From<ErrorCode> for Failure {
    fn from(code: ErrorCode) -> Self {
        Self::Errno(code.into())
    }
}

type Result<T> = std::result::Result<T, Failure>;

/// The context of a host call in progress.
struct Call<'a> {
    memory: Memory<'a>,
    guest: &'a mut dyn View,
    version: Version,
}

impl<'a> Call<'a> {
    fn new<T: View + 'static>(caller: &'a mut Caller<'_, T>, version: Version) -> wasmtime::Result<Self> {
        let Some(Extern::Memory(memory)) = caller.get_export("memory") else {
            return Err(wasmtime::Error::msg("the module does not export the memory that WASI requires"));
        };
        let (bytes, guest) = memory.data_and_store_mut(caller);
        Ok(Self { memory: Memory(bytes), guest, version })
    }

    fn sqlite_locks(&mut self) -> &mut SqliteLocks {
        &mut self.guest.state().sqlite_locks
    }

    fn descriptors(&mut self) -> &mut Descriptors {
        &mut self.guest.state().descriptors
    }
}

/// Converts a result to the errno that the function returns, or to a trap.
fn to_errno(outcome: Result<()>) -> wasmtime::Result<i32> {
    match outcome {
        Ok(()) => Ok(0),
        Err(Failure::Errno(errno)) => Ok(errno as i32),
        Err(Failure::Trap(error)) => Err(error),
    }
}

/// Defines synchronous (`now`) and asynchronous (`later`) host functions.
macro_rules! define {
    ($linker:ident, $module:expr, $version:expr; $($how:ident $name:ident: $function:path, ($($argument:ident: $kind:ty),*);)*) => {
        $(define!(@$how $linker, $module, $version, $name, $function, ($($argument: $kind),*));)*
    };
    (@now $linker:ident, $module:expr, $version:expr, $name:ident, $function:path, ($($argument:ident: $kind:ty),*)) => {
        $linker.func_wrap($module, stringify!($name), move |mut caller: Caller<'_, T>, $($argument: $kind),*| {
            to_errno($function(&mut Call::new(&mut caller, $version)?, $($argument),*))
        })?;
    };
    (@later $linker:ident, $module:expr, $version:expr, $name:ident, $function:path, ($($argument:ident: $kind:ty),*)) => {
        $linker.func_wrap_async($module, stringify!($name), move |mut caller, ($($argument,)*): ($($kind,)*)| {
            Box::new(async move {
                to_errno($function(&mut Call::new(&mut caller, $version)?, $($argument),*).await)
            })
        })?;
    };
}

/// Defines all functions, under both names of the module.
///
/// # Errors
/// When one of them is defined already.
pub(crate) fn add_to_linker<T: View + 'static>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    add(linker, MODULE, Version::Preview1)?;
    define! { linker, MODULE_SOCKETS, Version::Preview1;
        now connect: connect::connect, (name: u32, length: u32, port: u32, opened: u32);
        now connect_from: connect::connect_from, (local: u32, peer: u32, opened: u32);
        now connected: connect::connected, (fd: u32);
        now listen: connect::listen, (local: u32, opened: u32);
        now addresses: connect::addresses, (fd: u32, local: u32, peer: u32);
        later bind_datagrams: datagrams::bind_datagrams, (local: u32, peer: u32, opened: u32);
        now send_to: datagrams::send_to, (fd: u32, buffer: u32, length: u32, peer: u32);
        now receive_from: datagrams::receive_from, (fd: u32, buffer: u32, length: u32, peer: u32, size: u32);
    }
    define! { linker, MODULE_PROCESS, Version::Preview1;
        now pipe: processes::pipe, (reader: u32, writer: u32);
        later spawn: processes::spawn,
            (arguments: u32, arguments_length: u32, environment: u32, environment_length: u32, directory: u32,
                directory_length: u32, input: u32, output: u32, errors: u32, process: u32);
        later wait: processes::wait, (process: u32, code: u32);
        now kill: processes::kill, (process: u32, signal: u32);
        now handle_termination: termination::handle_termination, (opened: u32);
    }
    define! { linker, MODULE_PERMISSIONS, Version::Preview1;
        now identity: permissions::identity, (numbers: u32, count: u32, used: u32);
        later path_permissions_get: permissions::path_permissions_get,
            (path: u32, length: u32, lookup: u32, permissions: u32);
        later path_mode_set: permissions::path_mode_set, (path: u32, length: u32, mode: u32);
    }
    define! { linker, MODULE_FILES, Version::Preview1;
        later fd_lock: files::fd_lock, (fd: u32, operation: u32);
        later path_space_get: files::path_space_get, (path: u32, length: u32, space: u32);
    }
    define! { linker, MODULE_MATH, Version::Preview1;
        now montgomery_multiply: math::montgomery_multiply,
            (product: u32, a: u32, b: u32, modulus: u32, words: u32, inverse: u64, carry: u32);
    }
    add(linker, MODULE_PREVIEW0, Version::Preview0)
}

fn add<T: View + 'static>(
    linker: &mut Linker<T>,
    module: &'static str,
    version: Version,
) -> wasmtime::Result<()> {
    define! { linker, module, version;
        now args_get: process::args_get, (list: u32, text: u32);
        now args_sizes_get: process::args_sizes_get, (count: u32, bytes: u32);
        now environ_get: process::environ_get, (list: u32, text: u32);
        now environ_sizes_get: process::environ_sizes_get, (count: u32, bytes: u32);
        now clock_res_get: process::clock_res_get, (clock: u32, resolution: u32);
        now clock_time_get: process::clock_time_get, (clock: u32, precision: u64, time: u32);
        now fd_advise: io::fd_advise, (fd: u32, offset: u64, length: u64, advice: u32);
        now fd_allocate: io::fd_allocate, (fd: u32, offset: u64, length: u64);
        now fd_close: io::fd_close, (fd: u32);
        later fd_datasync: io::fd_sync, (fd: u32);
        now fd_fdstat_get: io::fd_fdstat_get, (fd: u32, stat: u32);
        now fd_fdstat_set_flags: io::fd_fdstat_set_flags, (fd: u32, flags: u32);
        now fd_fdstat_set_rights: io::fd_fdstat_set_rights, (fd: u32, base: u64, inheriting: u64);
        later fd_filestat_get: io::fd_filestat_get, (fd: u32, stat: u32);
        later fd_filestat_set_size: io::fd_filestat_set_size, (fd: u32, size: u64);
        later fd_filestat_set_times: io::fd_filestat_set_times, (fd: u32, accessed: u64, modified: u64, flags: u32);
        later fd_pread: io::fd_pread, (fd: u32, buffers: u32, count: u32, offset: u64, read: u32);
        now fd_prestat_get: directory::fd_prestat_get, (fd: u32, stat: u32);
        now fd_prestat_dir_name: directory::fd_prestat_dir_name, (fd: u32, path: u32, length: u32);
        later fd_pwrite: io::fd_pwrite, (fd: u32, buffers: u32, count: u32, offset: u64, written: u32);
        later fd_read: io::fd_read, (fd: u32, buffers: u32, count: u32, read: u32);
        later fd_readdir: directory::fd_readdir, (fd: u32, buffer: u32, length: u32, cookie: u64, used: u32);
        now fd_renumber: io::fd_renumber, (from: u32, to: u32);
        later fd_seek: io::fd_seek, (fd: u32, offset: i64, whence: u32, position: u32);
        later fd_sync: io::fd_sync, (fd: u32);
        now fd_tell: io::fd_tell, (fd: u32, position: u32);
        later fd_write: io::fd_write, (fd: u32, buffers: u32, count: u32, written: u32);
        later path_create_directory: paths::path_create_directory, (fd: u32, path: u32, length: u32);
        later path_filestat_get: paths::path_filestat_get, (fd: u32, flags: u32, path: u32, length: u32, stat: u32);
        later path_filestat_set_times: paths::path_filestat_set_times,
            (fd: u32, flags: u32, path: u32, length: u32, accessed: u64, modified: u64, times: u32);
        later path_link: paths::path_link,
            (old_fd: u32, flags: u32, old: u32, old_length: u32, new_fd: u32, new: u32, new_length: u32);
        later path_open: paths::path_open,
            (fd: u32, lookup: u32, path: u32, length: u32, how: u32, rights: u64, inheriting: u64, flags: u32, opened: u32);
        later path_readlink: paths::path_readlink,
            (fd: u32, path: u32, length: u32, buffer: u32, buffer_length: u32, used: u32);
        later path_remove_directory: paths::path_remove_directory, (fd: u32, path: u32, length: u32);
        later path_rename: paths::path_rename,
            (old_fd: u32, old: u32, old_length: u32, new_fd: u32, new: u32, new_length: u32);
        later path_symlink: paths::path_symlink, (old: u32, old_length: u32, fd: u32, new: u32, new_length: u32);
        later path_unlink_file: paths::path_unlink_file, (fd: u32, path: u32, length: u32);
        later poll_oneoff: poll::poll_oneoff, (subscriptions: u32, events: u32, count: u32, event_count: u32);
        now proc_raise: process::proc_raise, (signal: u32);
        later sched_yield: process::sched_yield, ();
        later random_get: process::random_get, (buffer: u32, length: u32);
        later sock_recv: sockets::sock_recv, (fd: u32, buffers: u32, count: u32, flags: u32, read: u32, out_flags: u32);
        later sock_send: sockets::sock_send, (fd: u32, buffers: u32, count: u32, flags: u32, written: u32);
        now sock_shutdown: sockets::sock_shutdown, (fd: u32, how: u32);
    }
    if version == Version::Preview1 {
        define! { linker, module, version;
            later sock_accept: sockets::sock_accept, (fd: u32, flags: u32, accepted: u32);
        }
    }
    linker.func_wrap(module, "proc_exit", process::proc_exit)?;
    Ok(())
}
