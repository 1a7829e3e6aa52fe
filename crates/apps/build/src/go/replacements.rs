//! What the standard library and common dependencies lack on WASI. Each replacement either works or returns an error.

use self::Change::{Add, AddRelocated, Edit, Enable, Hide, HideAll};

macro_rules! asset {
    ($path:literal) => {
        include_str!(concat!("../../../../../languages/go/", $path))
    };
}

/// Files of the standard library, and their new content.
pub(super) const STANDARD_LIBRARY: &[(&str, &str)] = &[
    ("crypto/x509/root_wasm.go", asset!("overlay/x509/roots.go")),
    ("net/coracle_datagrams.go", asset!("overlay/net/datagrams.go")),
    ("net/coracle_host.go", asset!("overlay/net/host.go")),
    ("net/fd_fake.go", asset!("overlay/net/fd.go")),
    ("net/fd_wasip1.go", "package net\n"),
    ("net/net_fake.go", asset!("overlay/net/socket.go")),
    ("net/sockopt_fake.go", asset!("overlay/net/options.go")),
    ("net/tcpsockopt_stub.go", "package net\n"),
    ("os/executable_wasm.go", asset!("overlay/os/process.go")),
    ("os/signal/signal.go", asset!("overlay/signal/signal.go")),
    ("os/signal/signal_unix.go", "package signal\n"),
    ("os/sys_bsd.go", asset!("overlay/os/hostname.go")),
    ("os/user/lookup_stubs.go", asset!("overlay/user/current.go")),
    ("syscall/coracle_files.go", asset!("overlay/syscall/files.go")),
    ("syscall/coracle_unsupported.go", asset!("overlay/syscall/unsupported.go")),
    ("time/zoneinfo_wasip1.go", asset!("overlay/time/zones.go")),
];

/// Functions of the standard library to wrap: the file, the declaration up to the function's name, and the file to add.
/// The wrapped function gets the suffix `Original`.
pub(super) const WRAPPERS: &[(&str, &str, &str)] = &[
    (
        "crypto/internal/fips140/bigmod/nat.go",
        "func (x *Nat) montgomeryMul",
        asset!("overlay/bigmod/multiply.go"),
    ),
    ("runtime/proc.go", "func procresize", asset!("overlay/runtime/procs.go")),
];

/// The module that pins the release of ncruces/go-sqlite3.
pub(super) const SQLITE_MODULE: [(&str, &str); 2] =
    [("go.mod", asset!("sqlite/go.mod")), ("go.sum", asset!("sqlite/go.sum"))];

/// The package that the substitutes for SQLite drivers share.
pub(super) const SQLITE_ENGINE: [(&str, &str); 5] = [
    ("conn.go", asset!("sqlite/engine/conn.go")),
    ("options.go", asset!("sqlite/engine/options.go")),
    ("rows.go", asset!("sqlite/engine/rows.go")),
    ("statement.go", asset!("sqlite/engine/statement.go")),
    ("values.go", asset!("sqlite/engine/values.go")),
];

/// Import paths, and what happens to their files. Sorted, so that the packages of a module are adjacent.
pub(super) const PACKAGES: &[(&str, &[Change])] = &[
    ("github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/internal/shared", &[Enable("mmf_unix.go")]),
    (
        "github.com/KimMachineGun/automemlimit/memlimit",
        &[Hide("cgroups_unsupported.go"), Add(asset!("overlay/packages/memlimit.go"))],
    ),
    ("github.com/fluxcd/pkg/lockedfile/filelock", &[Enable("filelock_unix.go")]),
    ("github.com/fsnotify/fsnotify", &[HideAll, Add(asset!("fsnotify/fsnotify.go"))]),
    ("github.com/go-git/go-git/v5", &[Add(asset!("overlay/packages/git.go"))]),
    ("github.com/gofrs/flock", &[Hide("flock_others.go"), Enable("flock_unix.go")]),
    (
        "github.com/hashicorp/go-sockaddr",
        &[Hide("route_info_default.go"), Add(asset!("overlay/packages/sockaddr.go"))],
    ),
    (
        MATTN_SQLITE,
        &[
            HideAll,
            AddRelocated(asset!("sqlite/mattn/callbacks.go")),
            AddRelocated(asset!("sqlite/mattn/codes.go")),
            AddRelocated(asset!("sqlite/mattn/driver.go")),
        ],
    ),
    ("github.com/mitchellh/go-ps", &[Add(asset!("overlay/packages/ps.go"))]),
    (NCRUCES_LOCKS, &[HideAll, Add(asset!("overlay/sqlite/locks.go"))]),
    (
        NCRUCES_VFS,
        &[
            Edit("sqlite3_dotlk", "wasip1"),
            // Syncs directories, and unlinks temporary files while they are open.
            Edit("isUnix      = false", "isUnix      = true"),
            Edit("func osWriteAt(", "func osWriteAtOriginal("),
            Add(asset!("overlay/sqlite/writes.go")),
        ],
    ),
    ("github.com/prometheus/prometheus/tsdb/fileutil", &[Enable("flock_unix.go")]),
    ("github.com/sirupsen/logrus", &[Add(asset!("overlay/packages/logrus.go"))]),
    ("github.com/syndtr/goleveldb/leveldb/storage", &[Enable("file_storage_unix.go")]),
    (
        "golang.org/x/sys/unix",
        &[HideAll, Add(asset!("overlay/syscall/unix.go")), Add(asset!("overlay/syscall/unix_aliases.go"))],
    ),
    (
        MODERNC_SQLITE,
        &[
            HideAll,
            AddRelocated(asset!("sqlite/modernc/driver.go")),
            AddRelocated(asset!("sqlite/modernc/functions.go")),
        ],
    ),
    ("modernc.org/sqlite/lib", &[HideAll, Add(asset!("sqlite/codes/codes.go"))]),
];

pub(super) const MATTN_SQLITE: &str = "github.com/mattn/go-sqlite3";
pub(super) const MODERNC_SQLITE: &str = "modernc.org/sqlite";
pub(super) const NCRUCES_LOCKS: &str = "github.com/ncruces/go-sqlite3/internal/dotlk";
pub(super) const NCRUCES_VFS: &str = "github.com/ncruces/go-sqlite3/vfs";

/// A change to the files of a package. Names that the selected release lacks are skipped.
#[derive(Clone, Copy)]
pub(super) enum Change {
    HideAll,
    Hide(&'static str),
    /// Compiles a file that was written for Unix, by removing its build constraint.
    Enable(&'static str),
    /// Replaces text in all files.
    Edit(&'static str, &'static str),
    /// Adds a file with this content.
    Add(&'static str),
    /// Adds a file that imports the packages that [`super::sqlite`] provides.
    AddRelocated(&'static str),
}

/// Whether to change a package with these files. A partial replacement would collide with its own support for WASI.
pub(super) fn applies(changes: &[Change], files: &[String]) -> bool {
    hides_all(changes) || !files.iter().any(|file| file.contains("_wasi") || file.contains("_wasm"))
}

pub(super) fn hides_all(changes: &[Change]) -> bool {
    changes.iter().any(|change| matches!(change, HideAll))
}

/// Returns a file's new content, or `None` if it is hidden.
pub(super) fn apply(changes: &[Change], name: &str, mut source: String) -> Option<String> {
    for &change in changes {
        match change {
            HideAll => return None,
            Hide(hidden) if hidden == name => return None,
            Enable(enabled) if enabled == name => {
                source = source.replace("//go:build ", "// ").replace("// +build ", "// ");
            }
            Edit(old, new) => source = source.replace(old, new),
            _ => {}
        }
    }
    Some(source)
}
