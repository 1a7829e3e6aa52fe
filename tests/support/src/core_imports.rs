//! The host functions of core modules, for tests that generate guests.

/// The core module imports that return an errno, with their parameters: WASI 0.1's, and Coracle's own
/// prefixed with their module.
pub const FUNCTIONS: [(&str, &str); 64] = [
    ("args_get", "i32 i32"),
    ("args_sizes_get", "i32 i32"),
    ("environ_get", "i32 i32"),
    ("environ_sizes_get", "i32 i32"),
    ("clock_res_get", "i32 i32"),
    ("clock_time_get", "i32 i64 i32"),
    ("fd_advise", "i32 i64 i64 i32"),
    ("fd_allocate", "i32 i64 i64"),
    ("fd_close", "i32"),
    ("fd_datasync", "i32"),
    ("fd_fdstat_get", "i32 i32"),
    ("fd_fdstat_set_flags", "i32 i32"),
    ("fd_fdstat_set_rights", "i32 i64 i64"),
    ("fd_filestat_get", "i32 i32"),
    ("fd_filestat_set_size", "i32 i64"),
    ("fd_filestat_set_times", "i32 i64 i64 i32"),
    ("fd_pread", "i32 i32 i32 i64 i32"),
    ("fd_prestat_dir_name", "i32 i32 i32"),
    ("fd_prestat_get", "i32 i32"),
    ("fd_pwrite", "i32 i32 i32 i64 i32"),
    ("fd_read", "i32 i32 i32 i32"),
    ("fd_readdir", "i32 i32 i32 i64 i32"),
    ("fd_renumber", "i32 i32"),
    ("fd_seek", "i32 i64 i32 i32"),
    ("fd_sync", "i32"),
    ("fd_tell", "i32 i32"),
    ("fd_write", "i32 i32 i32 i32"),
    ("path_create_directory", "i32 i32 i32"),
    ("path_filestat_get", "i32 i32 i32 i32 i32"),
    ("path_filestat_set_times", "i32 i32 i32 i32 i64 i64 i32"),
    ("path_link", "i32 i32 i32 i32 i32 i32 i32"),
    ("path_open", "i32 i32 i32 i32 i32 i64 i64 i32 i32"),
    ("path_readlink", "i32 i32 i32 i32 i32 i32"),
    ("path_remove_directory", "i32 i32 i32"),
    ("path_rename", "i32 i32 i32 i32 i32 i32"),
    ("path_symlink", "i32 i32 i32 i32 i32"),
    ("path_unlink_file", "i32 i32 i32"),
    ("poll_oneoff", "i32 i32 i32 i32"),
    ("proc_raise", "i32"),
    ("random_get", "i32 i32"),
    ("sched_yield", ""),
    ("sock_accept", "i32 i32 i32"),
    ("sock_recv", "i32 i32 i32 i32 i32 i32"),
    ("sock_send", "i32 i32 i32 i32 i32"),
    ("sock_shutdown", "i32 i32"),
    ("coracle_sockets.connect", "i32 i32 i32 i32"),
    ("coracle_sockets.connected", "i32"),
    ("coracle_sockets.connect_from", "i32 i32 i32"),
    ("coracle_sockets.listen", "i32 i32"),
    ("coracle_sockets.addresses", "i32 i32 i32"),
    ("coracle_sockets.bind_datagrams", "i32 i32 i32"),
    ("coracle_sockets.send_to", "i32 i32 i32 i32"),
    ("coracle_sockets.receive_from", "i32 i32 i32 i32 i32"),
    ("coracle_process.handle_termination", "i32"),
    ("coracle_process.pipe", "i32 i32"),
    ("coracle_process.spawn", "i32 i32 i32 i32 i32 i32 i32 i32 i32 i32"),
    ("coracle_process.wait", "i32 i32"),
    ("coracle_process.kill", "i32 i32"),
    ("coracle_permissions.identity", "i32 i32 i32"),
    ("coracle_permissions.path_permissions_get", "i32 i32 i32 i32"),
    ("coracle_permissions.path_mode_set", "i32 i32 i32"),
    ("coracle_files.fd_lock", "i32 i32"),
    ("coracle_files.path_space_get", "i32 i32 i32"),
    ("coracle_math.montgomery_multiply", "i32 i32 i32 i32 i32 i64 i32"),
];

/// Declares, in the WebAssembly text format, every function of [`FUNCTIONS`].
#[must_use]
pub fn imports() -> String {
    let import = |(name, parameters): (&str, &str)| {
        let (module, function) = name.split_once('.').unwrap_or(("wasi_snapshot_preview1", name));
        format!(r#"(import "{module}" "{function}" (func ${name} (param {parameters}) (result i32)))"#)
    };
    FUNCTIONS.into_iter().map(import).collect()
}
