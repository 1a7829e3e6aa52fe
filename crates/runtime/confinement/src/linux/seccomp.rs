//! The seccomp allow lists.
//!
//! Other calls fail with `ENOSYS`, so that libraries fall back as they do on an old kernel: from `clone3`, whose
//! flags a filter cannot inspect, or from `memfd_create`. x32 calls match no entry, and 32-bit calls kill the
//! process. To find a missing entry, look for `ENOSYS` in the output of `strace -f -Z`.

use std::collections::BTreeMap;

use libc::{c_int, c_long};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule, TargetArch,
};

use crate::Profile;

/// Calls that every profile may make with any arguments.
const COMMON: &[c_long] = &[
    // Memory.
    libc::SYS_brk,
    libc::SYS_membarrier,
    libc::SYS_mprotect,
    libc::SYS_mremap,
    libc::SYS_munmap,
    // Threads.
    libc::SYS_exit,
    libc::SYS_exit_group,
    libc::SYS_futex,
    libc::SYS_getcpu,
    libc::SYS_getpid,
    libc::SYS_gettid,
    libc::SYS_rseq,
    libc::SYS_sched_getaffinity,
    libc::SYS_sched_yield,
    libc::SYS_set_robust_list,
    // Signal handlers.
    libc::SYS_restart_syscall,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sigaltstack,
    // Time and randomness.
    libc::SYS_clock_getres,
    libc::SYS_clock_gettime,
    libc::SYS_clock_nanosleep,
    libc::SYS_getrandom,
    libc::SYS_getrusage,
    libc::SYS_gettimeofday,
    libc::SYS_nanosleep,
    // Streams.
    libc::SYS_close,
    libc::SYS_read,
    libc::SYS_readv,
    libc::SYS_write,
    libc::SYS_writev,
];

/// Further calls that a worker may make with any arguments.
const WORKER: &[c_long] = &[
    // Open files and sockets.
    libc::SYS_dup,
    libc::SYS_fadvise64,
    libc::SYS_fdatasync,
    libc::SYS_fstat,
    libc::SYS_fstatfs,
    libc::SYS_fsync,
    libc::SYS_ftruncate,
    libc::SYS_getdents64,
    libc::SYS_lseek,
    libc::SYS_msync,
    libc::SYS_pread64,
    libc::SYS_preadv,
    libc::SYS_preadv2,
    libc::SYS_pwrite64,
    libc::SYS_pwritev,
    libc::SYS_pwritev2,
    libc::SYS_recvfrom,
    libc::SYS_recvmsg,
    libc::SYS_shutdown,
    // Polling.
    libc::SYS_epoll_create1,
    libc::SYS_epoll_ctl,
    libc::SYS_epoll_pwait,
    libc::SYS_epoll_pwait2,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_epoll_wait,
    libc::SYS_eventfd2,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_poll,
    libc::SYS_ppoll,
    // Identity.
    libc::SYS_getegid,
    libc::SYS_geteuid,
    libc::SYS_getgid,
    libc::SYS_getppid,
    libc::SYS_getuid,
    libc::SYS_uname,
];

const MADV_GUARD_INSTALL: c_int = 102;
const MADV_GUARD_REMOVE: c_int = 103;
/// Excludes `MADV_PAGEOUT`, which would hide memory from the node in swap.
const MEMORY_ADVICE: &[c_int] = &[
    libc::MADV_NORMAL,
    libc::MADV_RANDOM,
    libc::MADV_SEQUENTIAL,
    libc::MADV_WILLNEED,
    libc::MADV_DONTNEED,
    libc::MADV_FREE,
    libc::MADV_NOHUGEPAGE,
    libc::MADV_DONTDUMP,
    libc::MADV_DODUMP,
    libc::MADV_POPULATE_READ,
    libc::MADV_POPULATE_WRITE,
    MADV_GUARD_INSTALL,
    MADV_GUARD_REMOVE,
];

/// Excludes owners, leases and notifications, which signal or block other processes.
const FCNTL_COMMANDS: &[c_int] = &[
    libc::F_DUPFD,
    libc::F_DUPFD_CLOEXEC,
    libc::F_GETFD,
    libc::F_SETFD,
    libc::F_GETFL,
    libc::F_GET_SEALS,
    libc::F_GETLK,
    libc::F_SETLK,
    libc::F_SETLKW,
    libc::F_OFD_GETLK,
    libc::F_OFD_SETLK,
    libc::F_OFD_SETLKW,
];

/// The ioctl with which wasmtime finds the dirty pages of an instance.
const PAGEMAP_SCAN: c_int = 0xc060_6610_u32.cast_signed();

/// Allows a call if all conditions hold. A call can have several rules, of which one must match.
type Rule = (c_long, Vec<Condition>);
type Condition = Result<SeccompCondition, BackendError>;

pub(super) fn apply(profile: Profile, has_landlock: bool) -> Result<(), seccompiler::Error> {
    let mut calls = COMMON.to_vec();
    let mut rules = common_rules();
    if profile == Profile::Worker {
        calls.extend_from_slice(WORKER);
        rules.extend(worker_rules());
        rules.extend(code_loading_rules(has_landlock));
    }
    let mut allowed: BTreeMap<c_long, Vec<SeccompRule>> =
        calls.into_iter().map(|call| (call, Vec::new())).collect();
    for (call, conditions) in rules {
        let conditions = conditions.into_iter().collect::<Result<Vec<_>, _>>()?;
        allowed.entry(call).or_default().push(SeccompRule::new(conditions)?);
    }
    let deny = SeccompAction::Errno(libc::ENOSYS.cast_unsigned());
    let architecture = TargetArch::try_from(std::env::consts::ARCH)?;
    let filter = SeccompFilter::new(allowed, deny, SeccompAction::Allow, architecture)?;
    seccompiler::apply_filter_all_threads(&BpfProgram::try_from(filter)?)
}

fn common_rules() -> Vec<Rule> {
    let pid = std::process::id().cast_signed();
    let thread =
        libc::CLONE_THREAD | libc::CLONE_VM | libc::CLONE_SIGHAND | libc::CLONE_FS | libc::CLONE_FILES;
    let optional = libc::CLONE_SYSVSEM
        | libc::CLONE_SETTLS
        | libc::CLONE_PARENT_SETTID
        | libc::CLONE_CHILD_CLEARTID
        | libc::CLONE_DETACHED;
    let mut rules = vec![
        (libc::SYS_clone, vec![masked(0, !optional, thread)]),
        // Neither shared anonymous memory nor hugetlb pages count towards `RssAnon`, which the node measures.
        (libc::SYS_mmap, vec![lacks(3, libc::MAP_HUGETLB | libc::MAP_SHARED)]),
        (libc::SYS_mmap, vec![lacks(3, libc::MAP_HUGETLB | libc::MAP_ANONYMOUS)]),
        // `tkill` cannot be limited to this process. Without it, musl's `abort` crashes with another signal.
        (libc::SYS_tgkill, vec![equals(0, pid)]),
        (libc::SYS_kill, vec![equals(0, pid)]),
        (libc::SYS_prlimit64, vec![equals(0, 0), is_null(2)]),
    ];
    rules.extend(one_of(libc::SYS_madvise, 2, MEMORY_ADVICE));
    rules.extend(one_of(libc::SYS_prctl, 0, &[libc::PR_SET_NAME, libc::PR_GET_NAME, libc::PR_SET_VMA]));
    rules
}

fn worker_rules() -> Vec<Rule> {
    let socket_flags = libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    let send_flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    let mut rules = vec![
        // glibc and the standard library implement `fstat` with these, and the latter does not fall back once
        // `statx` has worked. A filter cannot check that the path is empty, so they reveal any file's metadata.
        (libc::SYS_newfstatat, vec![masked(3, libc::AT_EMPTY_PATH, libc::AT_EMPTY_PATH)]),
        (libc::SYS_statx, vec![masked(2, libc::AT_EMPTY_PATH, libc::AT_EMPTY_PATH)]),
        // On a terminal, `O_ASYNC` signals the foreground process group.
        (libc::SYS_fcntl, vec![equals(1, libc::F_SETFL), lacks(2, libc::O_ASYNC)]),
        // A datagram socket could send to any address, even as part of a pair.
        (libc::SYS_socketpair, vec![equals(0, libc::AF_UNIX), masked(1, !socket_flags, libc::SOCK_STREAM)]),
        (libc::SYS_sendto, vec![lacks(3, !send_flags), is_null(4)]),
        (libc::SYS_sendmsg, vec![lacks(2, !send_flags)]),
        (libc::SYS_getsockopt, vec![equals(1, libc::SOL_SOCKET), equals(2, libc::SO_ERROR)]),
    ];
    rules.extend(one_of(libc::SYS_fcntl, 1, FCNTL_COMMANDS));
    rules.extend(one_of(libc::SYS_ioctl, 1, &[PAGEMAP_SCAN, libc::FIONBIO as _, libc::FIONREAD as _]));
    rules
}

/// wasmtime maps a component only by path. Landlock limits that to reopening the memory files in `/proc/self/fd`.
/// Without Landlock, a worker copies the code, and wasmtime creates a memory file for its initial memory.
fn code_loading_rules(has_landlock: bool) -> Vec<Rule> {
    if !has_landlock {
        return vec![
            (libc::SYS_memfd_create, vec![lacks(1, libc::MFD_HUGETLB.cast_signed())]),
            (libc::SYS_fcntl, vec![equals(1, libc::F_ADD_SEALS)]),
        ];
    }
    let for_reading = |argument| vec![masked(argument, !libc::O_LARGEFILE, libc::O_RDONLY | libc::O_CLOEXEC)];
    vec![
        (libc::SYS_openat, for_reading(2)),
        #[cfg(target_arch = "x86_64")]
        (libc::SYS_open, for_reading(1)),
    ]
}

fn one_of(call: c_long, argument: u8, values: &[c_int]) -> Vec<Rule> {
    values.iter().map(|value| (call, vec![equals(argument, *value)])).collect()
}

fn equals(argument: u8, value: c_int) -> Condition {
    masked(argument, !0, value)
}

fn lacks(argument: u8, flags: c_int) -> Condition {
    masked(argument, flags, 0)
}

/// Compares the lower 32 bits of an argument.
fn masked(argument: u8, mask: c_int, value: c_int) -> Condition {
    let operator = SeccompCmpOp::MaskedEq(mask.cast_unsigned().into());
    SeccompCondition::new(argument, SeccompCmpArgLen::Dword, operator, value.cast_unsigned().into())
}

fn is_null(argument: u8) -> Condition {
    SeccompCondition::new(argument, SeccompCmpArgLen::Qword, SeccompCmpOp::Eq, 0)
}
