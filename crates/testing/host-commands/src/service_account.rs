//! Makes the ServiceAccount's files readable at the path that client libraries hard-code, without a mount namespace.
//!
//! A seccomp filter (`seccomp_unotify(2)`, Linux 5.9) suspends the system calls that open or inspect a path. A thread
//! of the supervisor performs those that name the ServiceAccount's directory on the container's copy, and lets the
//! kernel continue all others. This is a convenience and not a sandbox, so races on the path do not matter.

use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::{io, thread};

use libc::{c_long, seccomp_notif, sock_filter};
use rustix::fs::{Access, Mode, OFlags};

use super::root::SERVICE_ACCOUNT_DIR;

/// Longest path that is redirected, in bytes. Longer ones refer to the host's files.
const PATH_BYTES_MAX: usize = 512;
/// The size of `struct statx`, which is larger than `struct stat`.
const STATX_BYTES: usize = 256;
/// The `AUDIT_ARCH_*` value of native system calls.
const ARCHITECTURE: u32 = if cfg!(target_arch = "x86_64") { 0xc000_003e } else { 0xc000_00b7 };

/// The intercepted system calls: number, kind, and the index of the path argument.
const CALLS: &[(c_long, Call, usize)] = &[
    (libc::SYS_openat, Call::Open, 1),
    (libc::SYS_newfstatat, Call::Stat, 1),
    (libc::SYS_statx, Call::Statx, 1),
    (libc::SYS_faccessat, Call::Access, 1),
    (libc::SYS_faccessat2, Call::Access, 1),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_open, Call::Open, 0),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_stat, Call::Stat, 0),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_lstat, Call::Stat, 0),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_access, Call::Access, 0),
];

#[derive(Clone, Copy)]
enum Call {
    Open,
    Stat,
    Statx,
    Access,
}

/// Redirects the calls of this thread, and of the processes that it starts, into the container's directory `root`.
///
/// # Errors
/// If the kernel does not support it, or another program already intercepts this process's calls.
pub(super) fn redirect(root: PathBuf) -> io::Result<()> {
    // The thread starts first, so that it is not subject to the filter.
    let (sender, receiver) = mpsc::channel();
    thread::Builder::new().spawn(move || receiver.recv().map(|fd| Listener { fd, root }.serve()))?;
    // With this flag (Linux 5.19), signals no longer interrupt a call that has been received.
    let fd = install_filter(libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV).or_else(|_| install_filter(0))?;
    sender.send(fd).map_err(io::Error::other)
}

#[expect(unsafe_code, reason = "the program outlives the call, which returns a new descriptor")]
fn install_filter(flags: libc::c_ulong) -> io::Result<OwnedFd> {
    let instruction =
        |code: u32, k: u32, jt: usize| sock_filter { code: code as u16, jt: jt as u8, jf: 0, k };
    let load = |offset: usize| instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset as u32, 0);
    let skip_if = |value, count| instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, value, count);
    let finish = |action| instruction(libc::BPF_RET | libc::BPF_K, action, 0);
    let mut filter = vec![
        load(std::mem::offset_of!(libc::seccomp_data, arch)),
        skip_if(ARCHITECTURE, 1),
        finish(libc::SECCOMP_RET_ALLOW),
        load(std::mem::offset_of!(libc::seccomp_data, nr)),
    ];
    filter.extend(CALLS.iter().enumerate().map(|(index, call)| skip_if(call.0 as u32, CALLS.len() - index)));
    filter.extend([finish(libc::SECCOMP_RET_ALLOW), finish(libc::SECCOMP_RET_USER_NOTIF)]);
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let flags = flags | libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
    let fd = checked(unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
    })?;
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}

/// Receives the suspended calls.
struct Listener {
    fd: OwnedFd,
    root: PathBuf,
}

impl Listener {
    #[expect(
        unsafe_code,
        reason = "the structures are plain integers, of the types that the requests expect"
    )]
    fn serve(&self) {
        let fd = self.fd.as_raw_fd();
        loop {
            let mut call: seccomp_notif = unsafe { std::mem::zeroed() };
            match checked(unsafe { libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) }.into()) {
                Ok(_) => {}
                // The caller was interrupted or killed.
                Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EINTR)) => continue,
                Err(_) => return,
            }
            let mut response = libc::seccomp_notif_resp { id: call.id, val: 0, error: 0, flags: 0 };
            match self.perform(&call) {
                Some(Ok(value)) => response.val = value,
                Some(Err(error)) => response.error = -error.raw_os_error().unwrap_or(libc::EIO),
                None => response.flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
            }
            // Fails only if the caller no longer waits.
            unsafe { libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
        }
    }

    /// Performs a call and returns its result; `None` if it does not name the ServiceAccount's directory. Symbolic
    /// links are always followed, so the files look like regular ones.
    fn perform(&self, call: &seccomp_notif) -> Option<io::Result<i64>> {
        let (_, kind, path_index) = CALLS.iter().find(|known| known.0 == c_long::from(call.data.nr))?;
        let args = &call.data.args[*path_index..];
        let memory = File::options().read(true).write(true).open(format!("/proc/{}/mem", call.pid)).ok()?;
        let path = self.redirected_path(&memory, args[0])?;
        let respond_with = |status: Vec<u8>, address| {
            self.check_waiting(call.id)?;
            memory.write_all_at(&status, address).map(|()| 0)
        };
        Some(match kind {
            Call::Open => self.open(call.id, &path, OFlags::from_bits_retain(args[1] as u32)),
            Call::Stat => stat(&path).and_then(|status| respond_with(status, args[1])),
            Call::Statx => statx(&path, args[2]).and_then(|status| respond_with(status, args[3])),
            Call::Access => {
                let access = rustix::fs::access(path.as_c_str(), Access::from_bits_retain(args[1] as _));
                access.map(|()| 0).map_err(io::Error::from)
            }
        })
    }

    /// Reads the path at `address` of the caller's memory, and maps it if it is in the ServiceAccount's directory.
    fn redirected_path(&self, memory: &File, address: u64) -> Option<CString> {
        let mut bytes = [0; PATH_BYTES_MAX];
        let count = memory.read_at(&mut bytes, address).ok()?;
        let path = Path::new(OsStr::from_bytes(CStr::from_bytes_until_nul(&bytes[..count]).ok()?.to_bytes()));
        let relative = path.strip_prefix("/").ok().filter(|_| path.starts_with(SERVICE_ACCOUNT_DIR))?;
        CString::new(self.root.join(relative).into_os_string().into_vec()).ok()
    }

    /// Opens a file for reading, and installs the descriptor in the caller.
    #[expect(unsafe_code, reason = "the structure is of the type that the request expects")]
    fn open(&self, id: u64, path: &CStr, flags: OFlags) -> io::Result<i64> {
        if flags.intersects(OFlags::WRONLY | OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC) {
            return Err(io::Error::from_raw_os_error(libc::EROFS));
        }
        let file = rustix::fs::open(path, (flags & OFlags::DIRECTORY) | OFlags::CLOEXEC, Mode::empty())?;
        let newfd_flags = (flags & OFlags::CLOEXEC).bits();
        let request =
            libc::seccomp_notif_addfd { id, flags: 0, srcfd: file.as_raw_fd() as u32, newfd: 0, newfd_flags };
        checked(
            unsafe { libc::ioctl(self.fd.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_ADDFD, &raw const request) }
                .into(),
        )
    }

    /// Fails if the call was interrupted, after which its buffer may hold something else.
    #[expect(unsafe_code, reason = "the request expects a pointer to the call's ID")]
    fn check_waiting(&self, id: u64) -> io::Result<()> {
        let result =
            unsafe { libc::ioctl(self.fd.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_ID_VALID, &raw const id) };
        checked(result.into()).map(drop)
    }
}

/// Returns the kernel's `struct stat` of a file.
#[expect(unsafe_code, reason = "the buffer has the size of the structure")]
fn stat(path: &CStr) -> io::Result<Vec<u8>> {
    let mut status = vec![0; size_of::<libc::stat>()];
    checked(unsafe {
        libc::syscall(libc::SYS_newfstatat, libc::AT_FDCWD, path.as_ptr(), status.as_mut_ptr(), 0)
    })?;
    Ok(status)
}

/// Returns the kernel's `struct statx` of a file.
#[expect(unsafe_code, reason = "the buffer has the size of the structure")]
fn statx(path: &CStr, mask: u64) -> io::Result<Vec<u8>> {
    let mut status = vec![0; STATX_BYTES];
    checked(unsafe {
        libc::syscall(libc::SYS_statx, libc::AT_FDCWD, path.as_ptr(), 0, mask, status.as_mut_ptr())
    })?;
    Ok(status)
}

fn checked(result: c_long) -> io::Result<i64> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}
