//! Metrics of module compilation. Nodes in one process share them, and so report the same values.

use coracle_metrics::{buckets, metrics};

metrics! {
    /// Metrics of loading and compiling modules.
    pub struct ModuleMetrics {
        /// Number of module loads, by the source of the compiled code: the `memory` or `disk` cache, a `server`, or
        /// the local `compiler`.
        pub(crate) loads: Counter("coracle_runtime_module_loads_total", ["source"]),
        /// Time to compile a module on this node in seconds, without the wait for a compiler.
        pub(crate) compilation:
            Histogram("coracle_runtime_compilation_duration_seconds", ["result"], &buckets::exponential::<12>(0.125, 2.0)),
    }
}
