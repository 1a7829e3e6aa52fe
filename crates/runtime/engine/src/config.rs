//! wasmtime configuration: fixed settings, so that compiled code can be reused across runs.
//!
//! Instances come from the pooling allocator: a slot reserves address space but costs no memory until used,
//! and initial memory is mapped copy-on-write. Reservations are the full 4 GiB, since smaller ones need a
//! bounds check on every access. Memory limits are enforced elsewhere, when a memory grows.
//!
//! A module that exceeds the pool's limits runs on a second engine, which allocates each instance on demand.
//! Code from Winch has its own calling convention, so it needs a third engine, which also allocates on demand.

use std::borrow::Cow;
use std::hash::{Hash, Hasher};
use std::num::NonZeroUsize;

use coracle_images::{CompilationTarget, Digest};
use wasmparser::{ElementItems, ElementKind, KnownCustom, Name, Payload};
use wasmtime::{
    Config, Enabled, Engine, InstanceAllocationStrategy, OptLevel, PoolingAllocationConfig, Strategy,
    WasmBacktraceDetails,
};

use crate::settings::{WASI_P3_DISABLED, has_wasi_p3, winch_threshold};

/// Maximum concurrent instances, if the system allows enough address space (about 4 GiB each, of 128 TiB) and
/// mappings. Further instances fail to start with an error. Each slot costs 330 bytes of bookkeeping up
/// front, which matters on small devices.
pub const SLOTS: u32 = if cfg!(feature = "large-pool") { 10_000 } else { 1_000 };
/// Mappings per slot: the stack and its guard; linear memory before, in and after the initial image; and the
/// rest of the reservation.
const MAPS_PER_SLOT: u32 = 6;
/// Mappings left for the rest of the process, which fails as a whole if they run out.
const OTHER_MAPS: u32 = 5_000;
/// Linux's default `vm.max_map_count`, assumed if the value cannot be read.
const MAPS_DEFAULT: u32 = 65_530;
/// Below this many slots a pool is not worth having, and instances are mapped one by one.
const SLOTS_MIN: u32 = 64;
/// The address space of an instance outside a pool, in bytes, with a margin for the rest of the process.
const ON_DEMAND_INSTANCE_BYTES: u64 = 5 << 30;
/// Slots that keep their mappings for the next instance of the same module.
const WARM_SLOTS: u32 = 64;
/// Bytes at the start of a freed memory that are zeroed in place rather than returned to the OS: cheaper than
/// page faults in the next instance.
const MEMORY_RESIDENT_BYTES: usize = 256 << 10;
/// The same for tables.
const TABLE_RESIDENT_BYTES: usize = 32 << 10;
/// Maximum core instances, memories and tables per component, including the shims that its toolchain adds.
pub const COMPONENT_PARTS_MAX: usize = 64;
/// Tables in the pool for each slot. An instance with more takes several slots.
pub const TABLES_PER_SLOT: u32 = 3;
/// Maximum memories, and tables, per module. Few have more than one.
const MEMORIES_OR_TABLES_MAX: u32 = 16;
/// Maximum size of a table in the pool, in elements.
pub const TABLE_ELEMENTS_MAX: usize = 100_000;
/// Maximum passive elements that an instance can hold, at 16 bytes each. Toolchains rarely emit any.
const PASSIVE_ELEMENTS_MAX: usize = 65_536;
/// Bytes of wasm stack. Deeper recursion traps.
pub const STACK_BYTES: usize = 1 << 20;
/// Maximum frames in a backtrace or a profile's sample; the innermost are kept.
pub const FRAMES_MAX: usize = 64;
/// Maximum size of a function name, in bytes. Each frame of a backtrace holds a copy. A name section with a longer
/// name is ignored.
const FUNCTION_NAME_BYTES_MAX: usize = 64 << 10;
/// Initial memory is mapped from an image if at least half of it is data. Sparser images are allowed for a module if
/// together they have at most this many bytes, and in addition this many for each byte of the module. Otherwise,
/// instances copy their data.
const SPARSE_IMAGES_BASE_BYTES: u64 = 256 << 10;
const SPARSE_IMAGES_PER_BYTE: u64 = 8;
/// Maximum size of one sparse image, in bytes.
const SPARSE_IMAGE_BYTES_MAX: u64 = 16 << 20;
/// Code cache version. Bump it whenever the code generated for a given module changes, and with every update of
/// wasmtime: agents accept code from any server that has the same format.
pub(crate) const FORMAT: &str = "coracle-code-8";
/// The part of a processor's name that marks an engine without the component model's async feature.
const NO_ASYNC: &str = "noasync";

/// The engines of a process.
pub struct Engines {
    /// Allocates instances from a pool, if the system allows one.
    pub pooled: Engine,
    /// For modules that exceed the limits of the pool.
    pub on_demand: Engine,
    /// For code from Winch, if that is enabled.
    pub winch: Option<Engine>,
}

impl Engines {
    /// Creates the engines, with a pool of up to `slots` instances. Also returns how many instances can exist.
    ///
    /// # Errors
    /// When wasmtime cannot run on this machine at all.
    pub fn new(slots: u32) -> wasmtime::Result<(Self, u32)> {
        let (pooled, instances) = new_pooled(slots)?;
        Ok((Self { pooled, on_demand: Engine::new(&config(None))?, winch: new_winch()? }, instances))
    }
}

/// Creates an engine that compiles with Winch, if that is enabled.
pub(crate) fn new_winch() -> wasmtime::Result<Option<Engine>> {
    winch_threshold().map(|_| Engine::new(&winch_config())).transpose()
}

/// Creates an engine with as large a pool as the system allows. Also returns how many instances can exist.
fn new_pooled(wanted: u32) -> wasmtime::Result<(Engine, u32)> {
    let maps = std::fs::read_to_string("/proc/sys/vm/max_map_count");
    let maps = maps.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(MAPS_DEFAULT);
    let mut slots = wanted.min(maps.saturating_sub(OTHER_MAPS) / MAPS_PER_SLOT);
    while slots >= SLOTS_MIN {
        match Engine::new(&config(Some(slots))) {
            Ok(engine) => {
                if slots < wanted {
                    tracing::warn!(
                        slots,
                        wanted,
                        "reduced the maximum number of concurrent instances because address space or \
                         vm.max_map_count is limited"
                    );
                }
                return Ok((engine, slots));
            }
            Err(error) => tracing::debug!(slots, %error, "failed to reserve instance pool"),
        }
        slots = slots / 4 * 3;
    }
    tracing::warn!("not enough address space for an instance pool; allocating instances on demand");
    let address_space = rustix::process::getrlimit(rustix::process::Resource::As).current;
    let instances = address_space.map_or(SLOTS_MIN.into(), |bytes| bytes / ON_DEMAND_INSTANCE_BYTES);
    Ok((Engine::new(&config(None))?, instances.clamp(1, SLOTS_MIN.into()) as u32))
}

/// The target that compiled code must match to run on this machine.
pub(crate) fn target(engine: &Engine) -> CompilationTarget {
    target_of(engine, processor())
}

/// The target of code that `engine` compiles for `processor`.
pub(crate) fn target_of(engine: &Engine, processor: String) -> CompilationTarget {
    let mut bytes = RecordingHasher(FORMAT.as_bytes().to_vec());
    engine.precompile_compatibility_hash().hash(&mut bytes);
    CompilationTarget { processor, engine: Digest::of(&bytes.0) }
}

/// The optional x86-64 features that code may use, and whether this CPU has each.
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
    let marker = (!has_wasi_p3()).then_some(NO_ASYNC);
    std::iter::once(std::env::consts::ARCH).chain(features).chain(marker).collect::<Vec<_>>().join(".")
}

/// Precompiles a module or component into its serialized form. Blocking.
///
/// # Errors
/// If `wasm` is invalid.
pub(crate) fn compile(mut config: Config, wasm: &[u8]) -> wasmtime::Result<Vec<u8>> {
    check_passive_elements(wasm)?;
    // This setting is not part of an engine's identity.
    config.memory_guaranteed_dense_image_size(sparse_image_bytes_max(wasm)?);
    let engine = Engine::new(&config)?;

    let wasm = &*without_oversized_names(wasm)?;
    if wasmparser::Parser::is_component(wasm) {
        engine.precompile_component(&crate::release_candidate::as_release(wasm)?).map_err(|error| {
            match format!("{error:#}") {
                text if !engine.get_concurrency_support() && text.contains("async") => {
                    error.context(WASI_P3_DISABLED)
                }
                _ => error,
            }
        })
    } else {
        engine.precompile_module(&crate::go::without_signal_loop(wasm))
    }
}

/// wasmtime stores an image for each memory in the compiled code, including the zeros between data segments.
fn sparse_image_bytes_max(wasm: &[u8]) -> wasmparser::Result<u64> {
    let mut memories = 0;
    for payload in wasmparser::Parser::new(0).parse_all(wasm) {
        if let Payload::MemorySection(section) = payload? {
            memories += u64::from(section.count());
        }
    }
    let total = SPARSE_IMAGES_BASE_BYTES + SPARSE_IMAGES_PER_BYTE * wasm.len() as u64;
    Ok((total / memories.max(1)).min(SPARSE_IMAGE_BYTES_MAX))
}

/// wasmtime allocates passive element segments for each core instance, without asking the limiter.
fn check_passive_elements(wasm: &[u8]) -> wasmtime::Result<()> {
    let copies = if wasmparser::Parser::is_component(wasm) { COMPONENT_PARTS_MAX } else { 1 };
    let mut elements = 0_usize;
    for payload in wasmparser::Parser::new(0).parse_all(wasm) {
        let Payload::ElementSection(section) = payload? else { continue };
        for segment in section {
            let segment = segment?;
            let count = match segment.items {
                ElementItems::Functions(items) => items.count(),
                ElementItems::Expressions(_, items) => items.count(),
            };
            elements += if matches!(segment.kind, ElementKind::Passive) { count as usize } else { 0 };
        }
    }
    let max = PASSIVE_ELEMENTS_MAX / copies;
    wasmtime::ensure!(elements <= max, "passive element segments have more than {max} elements");
    Ok(())
}

/// Renames the name sections that exceed [`FUNCTION_NAME_BYTES_MAX`], so that wasmtime skips them. No offsets change.
fn without_oversized_names(wasm: &[u8]) -> wasmparser::Result<Cow<'_, [u8]>> {
    let mut patched = Cow::Borrowed(wasm);
    for payload in wasmparser::Parser::new(0).parse_all(wasm) {
        let Payload::CustomSection(section) = payload? else { continue };
        let KnownCustom::Name(subsections) = section.as_known() else { continue };
        // Like wasmtime, accept a malformed section and read it up to the error.
        let is_oversized = subsections.map_while(Result::ok).any(|subsection| {
            let Name::Function(names) = subsection else { return false };
            names.map_while(Result::ok).any(|naming| naming.name.len() > FUNCTION_NAME_BYTES_MAX)
        });
        if is_oversized {
            // The section's own name directly precedes its data.
            patched.to_mut()[section.data_offset() as usize - 1] = b'_';
        }
    }
    Ok(patched)
}

/// Configuration for an engine that only compiles, or allocates on demand. The code does not depend on the pool size.
pub fn compile_config() -> Config {
    config(None)
}

/// Like [`compile_config`], but for Winch.
pub(crate) fn winch_config() -> Config {
    let mut config = compile_config();
    config.strategy(Strategy::Winch);
    config
}

/// Like [`compile_config`], but targets Linux on a CPU type named as in [`CompilationTarget::processor`].
///
/// # Errors
/// If the architecture is unsupported or a feature is unknown.
pub(crate) fn cross_compile_config(processor: &str) -> wasmtime::Result<Config> {
    let mut parts = processor.split('.');
    let mut config = compile_config();
    config.concurrency_support(!processor.ends_with(NO_ASYNC));
    let architecture = parts.next().unwrap_or_default();
    config.target(&format!("{architecture}-unknown-linux-gnu"))?;
    for feature in parts {
        let flags: &[&str] = match (architecture, feature) {
            ("x86_64", "sse42") => &["cmpxchg16b", "sse3", "ssse3", "sse41", "sse42"],
            ("x86_64", "avx512") => &["avx512f", "avx512dq", "avx512vl"],
            ("x86_64", "avx" | "avx2" | "fma" | "bmi1" | "bmi2" | "lzcnt" | "popcnt")
            | ("aarch64", "lse" | "fp16") => &[feature],
            ("aarch64", "paca") => &["pauth"],
            (_, NO_ASYNC) => &[],
            _ => wasmtime::bail!("unknown {architecture} CPU feature {feature:?}"),
        };
        for flag in flags {
            #[expect(
                unsafe_code,
                reason = "wasmtime has no safe API to enable CPU features for another target"
            )]
            // SAFETY: these flags only allow instructions, and wasmtime loads no code whose flags the CPU lacks.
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
        .concurrency_support(has_wasi_p3())
        // WASI 0.3.1 requires both.
        .wasm_component_model_map(true)
        .wasm_component_model_implements(true)
        .cranelift_opt_level(OptLevel::Speed)
        .max_wasm_stack(STACK_BYTES)
        .native_unwind_info(false)
        .wasm_backtrace_max_frames(NonZeroUsize::new(FRAMES_MAX))
        // A backtrace would parse the guest's DWARF on the host, without limits on recursion or memory.
        .wasm_backtrace_details(WasmBacktraceDetails::Disable)
        .memory_init_cow(true);
    if let Some(slots) = slots {
        config.allocation_strategy(InstanceAllocationStrategy::Pooling(pool(slots)));
    }
    config
}

fn pool(slots: u32) -> PoolingAllocationConfig {
    let mut pool = PoolingAllocationConfig::new();
    pool.total_component_instances(slots)
        .total_core_instances(slots.saturating_mul(COMPONENT_PARTS_MAX as u32))
        .total_memories(slots)
        .total_tables(slots.saturating_mul(TABLES_PER_SLOT))
        .max_memories_per_module(MEMORIES_OR_TABLES_MAX)
        .max_tables_per_module(MEMORIES_OR_TABLES_MAX)
        .total_stacks(slots)
        .total_gc_heaps(slots)
        .table_elements(TABLE_ELEMENTS_MAX)
        .max_unused_warm_slots(WARM_SLOTS)
        .linear_memory_keep_resident(MEMORY_RESIDENT_BYTES)
        .table_keep_resident(TABLE_RESIDENT_BYTES)
        // Only what a guest has touched is zeroed.
        .pagemap_scan(Enabled::Auto);
    pool
}

/// A `Hasher` that records its input, to compute a digest that is stable across runs.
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
    fn engine_identity_is_stable_within_a_build() {
        let first = Engine::new(&compile_config()).unwrap();
        let second = Engine::new(&config(Some(2 * SLOTS_MIN))).unwrap();
        assert_eq!(target(&first), target(&second));
        assert!(target(&first).processor.starts_with(std::env::consts::ARCH));
        assert_ne!(target(&first), target(&Engine::new(&winch_config()).unwrap()));
    }

    #[test]
    fn compiled_code_has_no_dwarf_for_backtraces_to_parse() {
        let marker = "untrusted debug information";
        let module = wat::parse_str(format!(r#"(module (@custom ".debug_str" "{marker}") (func))"#)).unwrap();
        let code = Engine::new(&compile_config()).unwrap().precompile_module(&module).unwrap();
        assert!(!code.windows(marker.len()).any(|window| window == marker.as_bytes()));
    }

    // Threat model: Profiles and traps
    #[test]
    fn compiled_code_has_no_oversized_names_for_backtraces_to_copy() {
        for (bytes, is_retained) in [(FUNCTION_NAME_BYTES_MAX, true), (FUNCTION_NAME_BYTES_MAX + 1, false)] {
            let name = "x".repeat(bytes);
            let module = format!(r#"module (func ${name} (export "run"))"#);
            for text in [format!("({module})"), format!("(component (core {module}))")] {
                let code = compile(compile_config(), &wat::parse_str(text).unwrap()).unwrap();
                assert_eq!(memchr::memmem::find(&code, name.as_bytes()).is_some(), is_retained, "{bytes}");
            }
        }
    }

    // Threat model: Hostile compilation
    #[test]
    fn sparse_data_does_not_inflate_compiled_code() {
        let module = r#"(core module (memory 240) (data (i32.const 0) "a") (data (i32.const 15000000) "b"))"#;
        let component = wat::parse_str(format!("(component {})", module.repeat(10))).unwrap();
        let code = compile(compile_config(), &component).unwrap();
        assert!(code.len() < 1 << 20, "{} bytes", code.len());
    }

    #[test]
    fn limits_passive_elements() {
        let module = format!("module (func) (elem func {})", "0 ".repeat(2000));
        let check = |text: String| check_passive_elements(&wat::parse_str(text).unwrap());
        assert!(check(format!("({module})")).is_ok());
        assert!(check(format!("(component (core {module}))")).is_err());
    }
}
