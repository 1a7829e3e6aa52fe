//! Counts the native stacks that an instance uses.
//!
//! With the component model's async feature, each blocked task has its own stack from the pool, and wasmtime does not
//! consult the limiter for it. Call hooks run on the caller's stack, so their address identifies it.

use coracle_engine::config::STACK_BYTES;

/// Calls within this many bytes below the first one on a stack are on the same stack. Stacks have 2 MiB.
const SPAN_BYTES: usize = STACK_BYTES / 2 * 3;
/// How far the addresses of a call's two hooks can differ, in bytes.
const TOLERANCE_BYTES: usize = 64 << 10;

/// The stacks on which WebAssembly code is running or suspended.
#[derive(Debug, Default)]
pub(crate) struct Stacks {
    /// The address of each stack's outermost call, and its number of nested calls.
    active: Vec<(usize, u32)>,
}

impl Stacks {
    /// Records a call into WebAssembly at a stack address. Returns the number of stacks in use.
    pub(crate) fn enter(&mut self, address: usize) -> usize {
        match self.find(address) {
            Some(index) => self.active[index].1 += 1,
            None => self.active.push((address, 1)),
        }
        self.active.len()
    }

    /// Records that a call has returned.
    pub(crate) fn leave(&mut self, address: usize) {
        if let Some(index) = self.find(address) {
            self.active[index].1 -= 1;
            self.active.retain(|(_, calls)| *calls > 0);
        }
    }

    fn find(&self, address: usize) -> Option<usize> {
        let contains = |top: usize| top.saturating_add(TOLERANCE_BYTES).wrapping_sub(address) < SPAN_BYTES;
        self.active.iter().position(|(top, _)| contains(*top))
    }
}

/// An address in the current stack frame.
pub(crate) fn current_address() -> usize {
    let local = 0_u8;
    std::ptr::from_ref(std::hint::black_box(&local)).addr()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_calls_share_a_stack() {
        const MIB: usize = 1 << 20;
        let mut stacks = Stacks::default();
        assert_eq!([10 * MIB, 9 * MIB, 8 * MIB, 12 * MIB].map(|address| stacks.enter(address)), [1, 1, 2, 3]);
        [9 * MIB, 8 * MIB + 100, 12 * MIB - 100].into_iter().for_each(|address| stacks.leave(address));
        assert_eq!(stacks.enter(20 * MIB), 2);
    }
}
