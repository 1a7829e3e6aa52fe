//! What the kernel has counted for the current thread. Only Linux provides this.

/// The number of minor page faults, times the page size: an upper bound on the memory that a guest has touched.
///
/// Each fault maps one page, because Coracle's allocator disables transparent huge pages for the process.
pub(crate) fn faulted_bytes() -> u64 {
    usage().map_or(0, |usage| u64::try_from(usage.ru_minflt).unwrap_or(0) * rustix::param::page_size() as u64)
}

/// How often the thread has blocked. Preemption does not count.
pub(crate) fn blocked_count() -> Option<libc::c_long> {
    usage().map(|usage| usage.ru_nvcsw)
}

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "rustix has no getrusage")]
fn usage() -> Option<libc::rusage> {
    let mut usage = std::mem::MaybeUninit::uninit();
    // SAFETY: the pointer is valid for writes, and a successful call initializes the value.
    unsafe { (libc::getrusage(libc::RUSAGE_THREAD, usage.as_mut_ptr()) == 0).then(|| usage.assume_init()) }
}

#[cfg(not(target_os = "linux"))]
fn usage() -> Option<libc::rusage> {
    None
}
