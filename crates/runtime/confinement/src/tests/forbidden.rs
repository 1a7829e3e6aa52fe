//! Attempts each forbidden action with a raw system call, with and without confinement.

use std::fs::{self, File};
use std::io;
use std::os::fd::IntoRawFd as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Command, Stdio};

use libc::*;

use super::{case, run};
use crate::{Profile, confine, prepare_child};

/// The targets of an attempt, which a child creates before it is confined.
struct Targets {
    /// The file `key`, opened for reading.
    file: c_int,
    dir: c_int,
    /// An unconnected Unix socket.
    socket: c_int,
    connection: c_int,
    /// Another process of the same user.
    pid: u32,
    /// A zeroed, writable buffer.
    zeros: *mut u64,
}

type Attempt = (&'static str, fn(&Targets) -> c_long);

/// Makes a system call. Omitted arguments are zero.
macro_rules! call {
    ($number:expr $(, $argument:expr)*) => { raw_call($number, &[$($argument as usize),*]) };
}

const KEY: *const c_char = c"key".as_ptr();
const NEW: *const c_char = c"new".as_ptr();
const TRUE: *const c_char = c"/bin/true".as_ptr();
const F_SETSIG: c_int = 10;

/// Actions that succeed without confinement, for any user.
const ATTEMPTS: &[Attempt] = &[
    ("read a key", |_| call!(SYS_openat, AT_FDCWD, KEY, O_RDONLY)),
    ("open with O_PATH", |_| call!(SYS_openat, AT_FDCWD, KEY, O_PATH)),
    ("leave a passed directory", |t| call!(SYS_openat, t.dir, c"..".as_ptr(), O_RDONLY)),
    ("create a file", |t| call!(SYS_openat, t.dir, NEW, O_CREAT | O_WRONLY, 0o600)),
    ("lock an image against the node", |t| call!(SYS_flock, t.dir, libc::LOCK_EX)),
    ("openat2", |t| call!(SYS_openat2, t.dir, KEY, t.zeros, 24)),
    ("stat", |t| call!(SYS_newfstatat, t.dir, KEY, t.zeros)),
    ("statx", |t| call!(SYS_statx, t.dir, KEY, 0, 0, t.zeros)),
    ("access", |t| call!(SYS_faccessat, t.dir, KEY)),
    ("readlink", |t| call!(SYS_readlinkat, t.dir, c"/proc/self/exe".as_ptr(), t.zeros, 64)),
    ("truncate", |_| call!(SYS_truncate, KEY)),
    ("unlink", |t| call!(SYS_unlinkat, t.dir, KEY)),
    ("rename", |t| call!(SYS_renameat2, t.dir, KEY, t.dir, NEW)),
    ("link", |t| call!(SYS_linkat, t.dir, KEY, t.dir, NEW)),
    ("symlink", |t| call!(SYS_symlinkat, KEY, t.dir, NEW)),
    ("mkdir", |t| call!(SYS_mkdirat, t.dir, NEW, 0o700)),
    ("chmod", |t| call!(SYS_fchmodat, t.dir, KEY, 0o777)),
    ("fchmod", |t| call!(SYS_fchmod, t.file, 0o777)),
    ("fchown", |t| call!(SYS_fchown, t.file, u32::MAX, u32::MAX)),
    ("futimens", |t| call!(SYS_utimensat, t.file)),
    ("unlisted ioctl", |t| call!(SYS_ioctl, t.file, FIOCLEX)),
    ("execve", |t| call!(SYS_execve, TRUE, [TRUE, std::ptr::null()].as_ptr(), t.zeros)),
    ("execveat", |t| call!(SYS_execveat, t.dir, TRUE, [TRUE, std::ptr::null()].as_ptr(), t.zeros)),
    ("fork", |_| call!(SYS_clone, SIGCHLD)),
    ("kill", |t| call!(SYS_kill, t.pid, SIGKILL)),
    ("signal the process group", |_| call!(SYS_kill, 0, 0)),
    ("tkill", |t| call!(SYS_tkill, t.pid, SIGKILL)),
    ("tgkill", |t| call!(SYS_tgkill, t.pid, t.pid, SIGKILL)),
    ("F_SETOWN", |t| call!(SYS_fcntl, t.socket, F_SETOWN, t.pid)),
    ("F_SETSIG", |t| call!(SYS_fcntl, t.socket, F_SETSIG, SIGKILL)),
    ("O_ASYNC", |t| call!(SYS_fcntl, t.socket, F_SETFL, O_ASYNC)),
    ("pidfd_open", |t| call!(SYS_pidfd_open, t.pid)),
    ("limit another process", |t| call!(SYS_prlimit64, t.pid, RLIMIT_CORE, t.zeros)),
    ("change a limit", |t| call!(SYS_prlimit64, 0, RLIMIT_CORE, t.zeros)),
    ("setpriority", |t| call!(SYS_setpriority, PRIO_PROCESS, t.pid, 19)),
    ("sched_setaffinity", |t| call!(SYS_sched_setaffinity, t.pid, 128, [u64::MAX; 16].as_ptr())),
    ("sched_setscheduler", |t| call!(SYS_sched_setscheduler, t.pid, SCHED_IDLE, t.zeros)),
    ("outlive the node", |_| call!(SYS_prctl, PR_SET_PDEATHSIG, 0)),
    ("hide from the node", |_| call!(SYS_prctl, PR_SET_DUMPABLE, 0)),
    ("setsid", |_| call!(SYS_setsid)),
    ("TCP socket", |_| call!(SYS_socket, AF_INET, SOCK_STREAM)),
    ("UDP socket", |_| call!(SYS_socket, AF_INET, SOCK_DGRAM)),
    ("Unix socket", |_| call!(SYS_socket, AF_UNIX, SOCK_STREAM)),
    ("datagram pair", |t| call!(SYS_socketpair, AF_UNIX, SOCK_DGRAM, 0, t.zeros)),
    ("raw pair", |t| call!(SYS_socketpair, AF_UNIX, SOCK_RAW, 0, t.zeros)),
    // The first two bytes of an address are `AF_UNIX`.
    ("reach the runtime", |t| call!(SYS_connect, t.socket, b"\x01\x00runtime.sock".as_ptr(), 14)),
    ("bind", |t| call!(SYS_bind, t.socket, b"\x01\x00new".as_ptr(), 5)),
    ("setsockopt", |t| call!(SYS_setsockopt, t.socket, SOL_SOCKET, SO_SNDBUF, t.zeros, 4)),
    ("shared memory", |_| call!(SYS_mmap, 0, 4096, PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS)),
    ("memfd_create", |_| call!(SYS_memfd_create, NEW)),
];

/// Actions that the kernel's configuration, the file system or a container may deny even without confinement.
const HOST_DEPENDENT_ATTEMPTS: &[Attempt] = &[
    ("fsetxattr", |t| call!(SYS_fsetxattr, t.file, c"user.a".as_ptr(), t.zeros, 1)),
    ("file flags", |t| call!(SYS_ioctl, t.file, FS_IOC_SETFLAGS, t.zeros)),
    ("lease", |t| call!(SYS_fcntl, t.file, F_SETLEASE, F_RDLCK)),
    ("clone3", |t| call!(SYS_clone3, t.zeros, 64)),
    ("user namespace", |_| call!(SYS_unshare, CLONE_NEWUSER)),
    ("ptrace", |t| call!(SYS_ptrace, PTRACE_SEIZE, t.pid)),
    ("process_vm_readv", |t| call!(SYS_process_vm_readv, t.pid, t.zeros, 1, t.zeros, 1)),
    ("process_vm_writev", |t| call!(SYS_process_vm_writev, t.pid, t.zeros, 1, t.zeros, 1)),
    ("io_uring", |t| call!(SYS_io_uring_setup, 1, t.zeros)),
    ("bpf", |t| call!(SYS_bpf, 0, t.zeros, 64)),
    ("keyctl", |_| call!(SYS_keyctl, KEYCTL_GET_KEYRING_ID, KEY_SPEC_THREAD_KEYRING, 1)),
    ("shmget", |_| call!(SYS_shmget, 1)),
    ("msgget", |_| call!(SYS_msgget, 1)),
    ("semget", |_| call!(SYS_semget, 1)),
    ("userfaultfd", |_| call!(SYS_userfaultfd, 1)),
    ("hugetlb", |_| call!(SYS_mmap, 0, 2 << 20, PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_HUGETLB)),
    ("out-of-band data", |t| call!(SYS_sendto, t.connection, t.zeros, 1, MSG_OOB)),
    ("x32 call", |_| call!(0x4000_0000 | SYS_getpid)),
];

// Threat model: Worker confinement
#[test]
fn confined_code_cannot_perform_forbidden_actions() {
    if let Some(case) = case() {
        attempt(&case);
    }
    let test = "forbidden::confined_code_cannot_perform_forbidden_actions";
    let errno = |profile: &str, name: &str| run(test, &format!("{profile}:{name}")).code();
    for &(name, _) in ATTEMPTS {
        assert_eq!(errno("unconfined", name), Some(0), "unconfined: {name}");
    }
    for &(name, _) in ATTEMPTS.iter().chain(HOST_DEPENDENT_ATTEMPTS) {
        for profile in ["worker", "compiler"] {
            // Without Landlock, a worker needs memory files to load code.
            let is_needed = (profile, name) == ("worker", "memfd_create")
                && crate::Support::detect().landlock_abi.is_none();
            assert_eq!(errno(profile, name), Some(if is_needed { 0 } else { ENOSYS }), "{profile}: {name}");
        }
    }
}

#[test]
#[cfg(target_arch = "x86_64")]
fn i386_call_is_fatal() {
    use std::os::unix::process::ExitStatusExt as _;

    if case().is_some() {
        prepare_child().unwrap();
        confine(Profile::Worker).unwrap();
        // SAFETY: 20 is `getpid`. On x86-64, it is the number of `writev`, which is allowed.
        unsafe { std::arch::asm!("int 0x80", inout("eax") 20 => _, clobber_abi("C")) };
        return;
    }
    let status = run("forbidden::i386_call_is_fatal", "only");
    // A kernel without 32-bit support raises SIGSEGV.
    assert!(matches!(status.signal(), Some(SIGSYS | SIGSEGV)), "{status}");
}

/// Makes one attempt, and exits with its error number.
#[allow(clippy::zombie_processes, reason = "the victim exits when this process closes its input")]
fn attempt(case: &str) -> ! {
    prepare_child().unwrap();
    let (profile, name) = case.split_once(':').unwrap();
    let (_, action) =
        ATTEMPTS.iter().chain(HOST_DEPENDENT_ATTEMPTS).find(|attempt| attempt.0 == name).unwrap();
    fs::write("key", "secret").unwrap();
    let _runtime = UnixListener::bind("runtime.sock").unwrap();
    let (connection, _peer) = UnixStream::pair().unwrap();
    let victim = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    let mut zeros = [0_u64; 64];
    let targets = Targets {
        file: File::open("key").unwrap().into_raw_fd(),
        dir: File::open(".").unwrap().into_raw_fd(),
        socket: c_int::try_from(call!(SYS_socket, AF_UNIX, SOCK_STREAM)).unwrap(),
        connection: connection.into_raw_fd(),
        pid: victim.id(),
        zeros: zeros.as_mut_ptr(),
    };
    if profile != "unconfined" {
        confine(if profile == "worker" { Profile::Worker } else { Profile::Compiler }).unwrap();
    }
    let errno = if action(&targets) < 0 { io::Error::last_os_error().raw_os_error().unwrap() } else { 0 };
    // SAFETY: this runs no exit handlers, so it is also safe after a fork.
    unsafe { _exit(errno) }
}

fn raw_call(number: c_long, arguments: &[usize]) -> c_long {
    let at = |index: usize| arguments.get(index).copied().unwrap_or(0);
    // SAFETY: the attempts pass valid pointers, and the process exits afterwards.
    unsafe { syscall(number, at(0), at(1), at(2), at(3), at(4), at(5)) }
}
