//! The distinct call stacks of a profile, with their weights. Guests choose the names and the stacks, so both are
//! bounded. What exceeds a limit is attributed to a placeholder, and the total weight stays correct.

use std::collections::HashMap;
use std::fmt::{self, Write as _};
use std::hash::BuildHasher as _;

use coracle_engine::config::FRAMES_MAX;
use wasmtime::{FrameInfo, WasmBacktrace};

/// Maximum distinct stacks. Samples of further ones count as [`OTHER`].
const STACKS_MAX: usize = 16_384;
/// Maximum distinct functions. Further ones appear as [`OTHER`].
const FUNCTIONS_MAX: usize = 8192;
/// Function names are truncated to this many bytes.
const NAME_BYTES_MAX: usize = 256;
/// Longer symbols are not demangled.
const SYMBOL_BYTES_MAX: usize = 4096;

/// The names of the first functions, which are placeholders.
const PLACEHOLDERS: [&str; 2] = ["[other]", "[truncated]"];
const OTHER: FunctionId = 0;
/// The root of a stack whose outermost frames are unknown.
const TRUNCATED: FunctionId = 1;

/// An index into [`CallStacks::names`].
pub(crate) type FunctionId = u16;

/// Samples, aggregated by stack.
#[derive(Debug)]
pub(crate) struct CallStacks {
    names: Vec<String>,
    /// Maps the keyed hash of a [`Symbol`] to its function ID. The symbol itself can be too long to store.
    functions: HashMap<u64, FunctionId>,
    /// The innermost function is first.
    stacks: HashMap<Box<[FunctionId]>, Tally>,
}

/// The samples of one stack.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) samples: u64,
    /// Proportional to CPU time.
    pub(crate) weight: u64,
}

/// Identifies a function as its module does.
#[derive(Debug, Clone, Copy, Hash)]
pub(crate) enum Symbol<'a> {
    Named(&'a str),
    /// A function of a stripped module. A component's modules each have their own indexes.
    Unnamed {
        module: Option<&'a str>,
        index: u32,
    },
}

impl Default for CallStacks {
    fn default() -> Self {
        let names = PLACEHOLDERS.map(str::to_owned).into();
        Self { names, functions: HashMap::new(), stacks: HashMap::new() }
    }
}

impl CallStacks {
    /// The function names. They are not empty, and contain no control characters.
    pub(crate) fn names(&self) -> &[String] {
        &self.names
    }

    /// Each stack, with its innermost function first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[FunctionId], Tally)> {
        self.stacks.iter().map(|(stack, tally)| (&**stack, *tally))
    }

    pub(super) fn add_backtrace(&mut self, backtrace: &WasmBacktrace, weight: u64) {
        self.add(backtrace.frames().iter().map(Symbol::of), weight);
    }

    /// Adds a sample. The innermost frame is first.
    pub(crate) fn add<'a>(&mut self, frames: impl IntoIterator<Item = Symbol<'a>>, weight: u64) {
        let mut stack: Vec<_> = frames.into_iter().map(|symbol| self.intern(symbol)).collect();
        if stack.len() >= FRAMES_MAX {
            stack.truncate(FRAMES_MAX - 1);
            stack.push(TRUNCATED);
        }
        if stack.is_empty() || (self.stacks.len() >= STACKS_MAX && !self.stacks.contains_key(&*stack)) {
            stack = vec![OTHER];
        }
        let tally = self.stacks.entry(stack.into()).or_default();
        tally.samples += 1;
        tally.weight += weight;
    }

    fn intern(&mut self, symbol: Symbol<'_>) -> FunctionId {
        let hash = self.functions.hasher().hash_one(symbol);
        if self.names.len() >= FUNCTIONS_MAX {
            return self.functions.get(&hash).copied().unwrap_or(OTHER);
        }
        *self.functions.entry(hash).or_insert_with(|| {
            self.names.push(symbol.display_name());
            (self.names.len() - 1) as FunctionId
        })
    }
}

impl<'a> Symbol<'a> {
    fn of(frame: &'a FrameInfo) -> Self {
        match frame.func_name().filter(|name| !name.is_empty()) {
            Some(name) => Self::Named(name),
            None => Self::Unnamed { module: frame.module().name(), index: frame.func_index() },
        }
    }

    /// The name for profiles and trap messages, of at most [`NAME_BYTES_MAX`] bytes. Only Rust symbols need
    /// demangling, since the linker has done it for C++.
    pub(crate) fn display_name(self) -> String {
        let mut name = BoundedName::default();
        // An error means that the name is truncated.
        let _ = match self {
            Self::Named(symbol) if symbol.len() > SYMBOL_BYTES_MAX => name.write_str(symbol),
            Self::Named(symbol) => write!(name, "{:#}", rustc_demangle::demangle(symbol)),
            Self::Unnamed { module: None, index } => write!(name, "wasm-function[{index}]"),
            Self::Unnamed { module: Some(module), index } => {
                write!(name, "wasm-function[{index}] in {module}")
            }
        };
        if name.0.is_empty() { PLACEHOLDERS[usize::from(OTHER)].to_owned() } else { name.0 }
    }
}

/// Collects up to [`NAME_BYTES_MAX`] bytes, then fails. Demangling can expand a symbol exponentially.
#[derive(Default)]
struct BoundedName(String);

impl fmt::Write for BoundedName {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for character in text.chars() {
            let character = if character.is_control() { char::REPLACEMENT_CHARACTER } else { character };
            if self.0.len() + character.len_utf8() > NAME_BYTES_MAX {
                return Err(fmt::Error);
            }
            self.0.push(character);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Profiles and traps
    #[test]
    fn names_are_readable_and_bounded() {
        let long = "é".repeat(SYMBOL_BYTES_MAX);
        for (symbol, expected) in [
            (Symbol::Named("_ZN3app5parse17h0123456789abcdefE"), "app::parse"),
            (Symbol::Named("_RNvCs1234_3app5parse"), "app::parse"),
            (Symbol::Named("main.handle"), "main.handle"),
            (Symbol::Named("a\n\x1b[2J"), "a\u{fffd}\u{fffd}[2J"),
            (Symbol::Named(&long), &long[..NAME_BYTES_MAX]),
            (Symbol::Named(&long[..SYMBOL_BYTES_MAX]), &long[..NAME_BYTES_MAX]),
            (Symbol::Unnamed { module: None, index: 7 }, "wasm-function[7]"),
            (Symbol::Unnamed { module: Some("adapter"), index: 7 }, "wasm-function[7] in adapter"),
        ] {
            assert_eq!(symbol.display_name(), expected);
        }
    }

    // Threat model: Profiles and traps
    #[test]
    fn excess_stacks_and_functions_keep_their_weight() {
        let mut stacks = CallStacks::default();
        let count = 2 * STACKS_MAX as u32;
        let unnamed = |index| Symbol::Unnamed { module: None, index };
        stacks.add([unnamed(0); 2 * FRAMES_MAX], 2);
        let deep = stacks.iter().next().unwrap().0;
        assert_eq!((deep.len(), deep.last()), (FRAMES_MAX, Some(&TRUNCATED)));
        for index in 1..count {
            stacks.add([index, index % 256, index / 256].map(unnamed), 2);
        }
        assert_eq!((stacks.names().len(), stacks.iter().count()), (FUNCTIONS_MAX, STACKS_MAX + 1));
        assert_eq!(stacks.iter().map(|(_, tally)| tally.weight).sum::<u64>(), 2 * u64::from(count));
    }
}
