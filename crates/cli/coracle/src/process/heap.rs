//! The global allocator. Requests make many short-lived allocations across threads, which libc's allocator
//! handles slowly.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use libmimalloc_sys::{mi_collect, mi_malloc, mi_realloc};
use mimalloc::MiMalloc;

/// The alignment that every block of mimalloc has, in bytes.
const BLOCK_ALIGN: usize = align_of::<usize>();

/// Successive delays before the heap is purged. There are two because a node's first work follows its startup.
const PURGE_DELAYS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(8)];
/// How often the heap is purged after that.
const PURGE_PERIOD: Duration = Duration::from_secs(30);

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Number of calls to [`purge`].
static PURGES: AtomicU32 = AtomicU32::new(0);

thread_local! {
    /// The value of [`PURGES`] when this thread last purged.
    static PURGES_SEEN: Cell<u32> = const { Cell::new(0) };
}

/// mimalloc. Unlike [`MiMalloc`], takes the slower aligned path only when the layout requires it.
struct Allocator;

// SAFETY: mimalloc can free or resize a block from any of its allocation functions. The unaligned ones are
// called only for alignments that every block has.
#[expect(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() > BLOCK_ALIGN {
            return unsafe { MiMalloc.alloc(layout) };
        }
        unsafe { mi_malloc(layout.size()).cast() }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        if layout.align() > BLOCK_ALIGN {
            return unsafe { MiMalloc.realloc(block, layout, new_size) };
        }
        unsafe { mi_realloc(block.cast(), new_size).cast() }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

/// Releases the heap memory that only startup or a burst of work needed. mimalloc would wait for a later large
/// allocation, which an idle process never makes. Never returns.
pub async fn purge_periodically() {
    for delay in PURGE_DELAYS.into_iter().chain(std::iter::repeat(PURGE_PERIOD)) {
        tokio::time::sleep(delay).await;
        purge();
    }
}

/// Returns free memory to the OS. A thread can only release its own pages: the caller does so now, and others
/// at their next [`purge_if_requested`].
pub fn purge() {
    PURGES.fetch_add(1, Ordering::Relaxed);
    purge_if_requested();
}

/// Returns this thread's free memory to the OS if a purge was requested. Call it before a thread parks.
#[expect(unsafe_code, reason = "mimalloc has no safe API for purging")]
pub fn purge_if_requested() {
    let requested = PURGES.load(Ordering::Relaxed);
    if PURGES_SEEN.replace(requested) != requested {
        // SAFETY: it touches only free memory, and may be called by any thread at any time.
        unsafe { mi_collect(true) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(unsafe_code, reason = "calls the allocator directly")]
    fn blocks_keep_alignment_and_contents_when_they_grow() {
        for align in [1, 8, 16, 64, 4096] {
            let layout = |size| Layout::from_size_align(size, align).unwrap();
            // SAFETY: no size is zero, and each block is freed once, with its layout.
            unsafe {
                let blocks: Vec<_> = (1..200).map(|size| (Allocator.alloc(layout(size)), size)).collect();
                for (block, size) in blocks {
                    assert_eq!(block.addr() % align, 0, "{size} bytes");
                    block.write_bytes(7, size);
                    let grown = Allocator.realloc(block, layout(size), 3 * size);
                    assert_eq!((grown.addr() % align, grown.add(size - 1).read()), (0, 7), "{size} bytes");
                    Allocator.dealloc(grown, layout(3 * size));
                }
            }
        }
    }
}
