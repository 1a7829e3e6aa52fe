//! How wasmtime is set up: one engine per process, whose settings are fixed, so that
//! compiled code of one run serves the next.
//!
//! Instances come from a pool of reserved address space: a slot costs no memory until it
//! is used, and starting an instance maps its initial memory copy-on-write. Reservations
//! keep their full 4 GiB, since smaller ones need bounds checks in every memory access;
//! limits on what a guest may use are kept elsewhere, when its memory grows.

use std::hash::{Hash, Hasher};
use std::num::NonZeroUsize;

use coracle_images::{Digest, Target};
use wasmtime::{
    Config, Enabled, Engine, InstanceAllocationStrategy, OptLevel, PoolingAllocationConfig,
    WasmBacktraceDetails,
};

/// Instances that may run at a time, where the system allows the address space (some 4 GiB each, of
/// 128 TiB) and the memory maps for it. The next one fails to start, and says why. A slot's bookkeeping takes
/// 330 bytes from the start, which counts on a device.
const SLOTS: u32 = if cfg!(feature = "small-pool") { 1_000 } else { 10_000 };
/// Memory maps of a slot: its stack and the guard below, and of a running guest's memory what lies before,
/// in and behind its initial content, and the reserve.
const MAPS_PER_SLOT: u32 = 6;
/// Memory maps that are left to everything else. Without any the whole process fails.
const OTHER_MAPS: u32 = 5_000;
/// Memory maps of a process where the system does not say: Linux's default.
const MAPS_DEFAULT: u32 = 65_530;
/// Below this many slots a pool is not worth having, and instances are mapped one by one.
const SLOTS_MIN: u32 = 64;
/// Slots that keep their mappings for the next instance of the same module.
const WARM_SLOTS: u32 = 64;
/// Bytes at the start of a freed memory that are zeroed in place rather than given back:
/// cheaper than the page faults of the next instance.
const MEMORY_RESIDENT_BYTES: usize = 256 << 10;
/// The same for tables.
const TABLE_RESIDENT_BYTES: usize = 32 << 10;
/// Core instances and tables per component: shims that the compiler of a component adds are among them.
const CORE_INSTANCES_PER_SLOT: u32 = 4;
const TABLES_PER_SLOT: u32 = 3;
/// Memories, and tables, of one module. Few have more than one.
const MEMORIES_OR_TABLES_MAX: u32 = 16;
/// Largest table, in elements; a module that wants more is refused.
pub(crate) const TABLE_ELEMENTS_MAX: usize = 100_000;
/// Bytes of wasm stack. Deeper recursion traps.
const STACK_BYTES: usize = 1 << 20;
/// Frames of a trap's backtrace; those nearest to it.
const FRAMES_MAX: usize = 16;
/// Changes with what is compiled from a given module.
pub(crate) const FORMAT: &str = "coracle-code-4";

/// Makes the engine, with as large a pool as the system grants.
///
/// # Errors
/// When wasmtime cannot run on this machine at all.
pub(crate) fn new() -> wasmtime::Result<Engine> {
    let maps = std::fs::read_to_string("/proc/sys/vm/max_map_count");
    let maps = maps.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(MAPS_DEFAULT);
    let mut slots = SLOTS.min(maps.saturating_sub(OTHER_MAPS) / MAPS_PER_SLOT);
    while slots >= SLOTS_MIN {
        match Engine::new(&config(Some(slots))) {
            Ok(engine) => {
                if slots < SLOTS {
                    tracing::warn!(
                        slots,
                        wanted = SLOTS,
                        "address space or memory maps (vm.max_map_count) are limited: fewer containers can run at a time"
                    );
                }
                return Ok(engine);
            }
            Err(error) => tracing::debug!(slots, %error, "pool refused"),
        }
        slots /= 2;
    }
    tracing::warn!("address space is very limited: instances are mapped one by one");
    Engine::new(&config(None))
}

/// What compiled code must match to run here.
pub(crate) fn target(engine: &Engine) -> Target {
    target_of(engine, processor())
}

/// What the code of an engine for that processor matches.
pub(crate) fn target_of(engine: &Engine, processor: String) -> Target {
    let mut bytes = RecordingHasher(FORMAT.as_bytes().to_vec());
    engine.precompile_compatibility_hash().hash(&mut bytes);
    Target { processor, engine: Digest::of(&bytes.0) }
}

/// The features that code may use on an x86-64, of which there are many combinations.
#[cfg(target_arch = "x86_64")]
fn features() -> Vec<(&'static str, bool)> {
    use std::arch::is_x86_feature_detected as has;
    vec![
        ("sse42", has!("sse4.2")),
        ("avx", has!("avx")),
        ("avx2", has!("avx2")),
        ("fma", has!("fma")),
        ("bmi1", has!("bmi1")),
        ("bmi2", has!("bmi2")),
        ("lzcnt", has!("lzcnt")),
        ("popcnt", has!("popcnt")),
        ("avx512", has!("avx512f") && has!("avx512dq") && has!("avx512vl")),
    ]
}

#[cfg(target_arch = "aarch64")]
fn features() -> Vec<(&'static str, bool)> {
    use std::arch::is_aarch64_feature_detected as has;
    vec![("lse", has!("lse")), ("paca", has!("paca")), ("fp16", has!("fp16"))]
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn features() -> Vec<(&'static str, bool)> {
    Vec::new()
}

fn processor() -> String {
    let features = features().into_iter().filter(|(_, has)| *has).map(|(name, _)| name);
    std::iter::once(std::env::consts::ARCH).chain(features).collect::<Vec<_>>().join(".")
}

/// The code of a module or a component, in the form in which it is kept. Blocks for as long as that takes.
///
/// # Errors
/// When it is not valid.
pub(crate) fn compile(engine: &Engine, wasm: &[u8]) -> wasmtime::Result<Vec<u8>> {
    if wasmparser::Parser::is_component(wasm) {
        engine.precompile_component(wasm)
    } else {
        engine.precompile_module(&crate::go::without_signal_loop(wasm))
    }
}

/// For a process that compiles and runs nothing: code is the same whatever the number of slots.
pub(crate) fn compile_config() -> Config {
    config(None)
}

/// As [`to_compile`], for a Linux machine with a processor that [`Target::processor`] names.
///
/// # Errors
/// When there is no compiler for it, or it has a feature that is not known here.
pub(crate) fn cross_compile_config(processor: &str) -> wasmtime::Result<Config> {
    let mut parts = processor.split('.');
    let mut config = compile_config();
    let architecture = parts.next().unwrap_or_default();
    config.target(&format!("{architecture}-unknown-linux-gnu"))?;
    for feature in parts {
        let flags: &[&str] = match (architecture, feature) {
            ("x86_64", "sse42") => &["cmpxchg16b", "sse3", "ssse3", "sse41", "sse42"],
            ("x86_64", "avx512") => &["avx512f", "avx512dq", "avx512vl"],
            ("x86_64", "avx" | "avx2" | "fma" | "bmi1" | "bmi2" | "lzcnt" | "popcnt")
            | ("aarch64", "lse" | "fp16") => &[feature],
            ("aarch64", "paca") => &["pauth"],
            _ => wasmtime::bail!("{architecture} has no feature {feature:?}"),
        };
        for flag in flags {
            #[expect(
                unsafe_code,
                reason = "wasmtime has no safe way to name the features of another processor"
            )]
            // SAFETY: these flags only allow instructions, and wasmtime loads no code whose flags the processor lacks.
            unsafe {
                config.cranelift_flag_enable(&format!("has_{flag}"));
            }
        }
    }
    Ok(config)
}

fn config(slots: Option<u32>) -> Config {
    let mut config = Config::new();
    config
        .epoch_interruption(true)
        .cranelift_opt_level(OptLevel::Speed)
        .max_wasm_stack(STACK_BYTES)
        .native_unwind_info(false)
        .wasm_backtrace_max_frames(NonZeroUsize::new(FRAMES_MAX))
        .wasm_backtrace_details(WasmBacktraceDetails::Enable)
        .memory_init_cow(true);
    if let Some(slots) = slots {
        config.allocation_strategy(InstanceAllocationStrategy::Pooling(pool(slots)));
    }
    config
}

fn pool(slots: u32) -> PoolingAllocationConfig {
    let mut pool = PoolingAllocationConfig::new();
    pool.total_component_instances(slots)
        .total_core_instances(slots.saturating_mul(CORE_INSTANCES_PER_SLOT))
        .total_memories(slots)
        .total_tables(slots.saturating_mul(TABLES_PER_SLOT))
        .max_memories_per_module(MEMORIES_OR_TABLES_MAX)
        .max_tables_per_module(MEMORIES_OR_TABLES_MAX)
        .total_stacks(slots)
        .total_gc_heaps(slots.min(1_000))
        .table_elements(TABLE_ELEMENTS_MAX)
        .max_unused_warm_slots(WARM_SLOTS)
        .linear_memory_keep_resident(MEMORY_RESIDENT_BYTES)
        .table_keep_resident(TABLE_RESIDENT_BYTES)
        // Only what a guest has touched is zeroed.
        .pagemap_scan(Enabled::Auto);
    pool
}

/// Collects what is hashed, for a digest that is the same in every run.
struct RecordingHasher(Vec<u8>);

impl Hasher for RecordingHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_identity_is_the_same_for_every_engine_of_this_build() {
        let first = Engine::new(&compile_config()).unwrap();
        let second = Engine::new(&config(Some(2 * SLOTS_MIN))).unwrap();
        assert_eq!(target(&first), target(&second));
        assert!(target(&first).processor.starts_with(std::env::consts::ARCH));
    }
}
