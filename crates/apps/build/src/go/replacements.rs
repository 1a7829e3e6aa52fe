//! What the standard library and common dependencies lack on WASI. Each replacement either works or returns an error.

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

/// Import paths, what happens to their files, and the file to add.
pub(super) const PACKAGES: &[(&str, Change, &str)] = &[
    (
        "github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/internal/shared",
        Change::Hide(&["mmf_unix.go"]),
        asset!("overlay/packages/azblob.go"),
    ),
    (
        "github.com/KimMachineGun/automemlimit/memlimit",
        Change::Hide(&["cgroups_unsupported.go"]),
        asset!("overlay/packages/memlimit.go"),
    ),
    (
        "github.com/coreos/go-systemd/v22/journal",
        Change::Hide(&["journal_unix.go"]),
        asset!("overlay/packages/journal.go"),
    ),
    (
        "github.com/fluxcd/pkg/lockedfile/filelock",
        Change::Hide(&[]),
        asset!("overlay/packages/flux_locks.go"),
    ),
    ("github.com/fsnotify/fsnotify", Change::Replace, asset!("fsnotify/fsnotify.go")),
    ("github.com/go-git/go-git/v5", Change::Hide(&[]), asset!("overlay/packages/git.go")),
    (
        "github.com/hashicorp/go-sockaddr",
        Change::Hide(&["route_info_default.go"]),
        asset!("overlay/packages/sockaddr.go"),
    ),
    (
        "github.com/in-toto/in-toto-golang/in_toto",
        Change::Hide(&["util_unix.go"]),
        asset!("overlay/packages/in_toto.go"),
    ),
    (
        "github.com/moby/term",
        Change::Hide(&[
            "tc.go",
            "term.go",
            "term_unix.go",
            "termios.go",
            "termios_nonbsd.go",
            "termios_unix.go",
            "winsize.go",
        ]),
        asset!("overlay/packages/moby_term.go"),
    ),
    ("github.com/sirupsen/logrus", Change::Hide(&[]), asset!("overlay/packages/logrus.go")),
    ("github.com/syndtr/goleveldb/leveldb/storage", Change::Hide(&[]), asset!("overlay/packages/leveldb.go")),
    (
        "go.etcd.io/etcd/client/pkg/v3/fileutil",
        Change::Hide(&["lock_flock.go", "lock_unix.go"]),
        asset!("overlay/packages/etcd_locks.go"),
    ),
    (
        "go.etcd.io/etcd/client/pkg/v3/transport",
        Change::Hide(&["sockopt_unix.go"]),
        asset!("overlay/packages/etcd_sockets.go"),
    ),
    ("k8s.io/kubectl/pkg/util", Change::Hide(&["umask.go"]), asset!("overlay/packages/kubectl_umask.go")),
    (
        "k8s.io/kubectl/pkg/util/term",
        Change::Hide(&["resizeevents.go"]),
        asset!("overlay/packages/kubectl_term.go"),
    ),
];

#[derive(Clone, Copy)]
pub(super) enum Change {
    /// Hides all files.
    Replace,
    /// Hides those of these files that the selected release has.
    Hide(&'static [&'static str]),
}

impl Change {
    /// A partial replacement would collide with a release's own support for WASI.
    pub(super) fn applies_to(self, files: &[String]) -> bool {
        matches!(self, Self::Replace)
            || !files.iter().any(|file| file.contains("_wasi") || file.contains("_wasm"))
    }

    pub(super) fn hides(self, file: &str) -> bool {
        match self {
            Self::Replace => true,
            Self::Hide(files) => files.contains(&file),
        }
    }
}
