//! The `process_*` metrics of the Prometheus client libraries.

use std::time::Duration;

use sysinfo::{ProcessRefreshKind, ProcessesToUpdate, System};

use crate::{Exposition, MetricSet as _};

crate::metrics! {
    pub(crate) struct ProcessMetrics {
        /// User and system CPU time of the process in seconds.
        cpu: Counter("process_cpu_seconds_total", []),
        /// Resident memory size in bytes.
        resident_memory: Gauge("process_resident_memory_bytes", []),
        /// Virtual memory size in bytes, including the address space reserved for guests.
        virtual_memory: Gauge("process_virtual_memory_bytes", []),
        /// Number of open file descriptors.
        open_descriptors: Gauge("process_open_fds", []),
        /// Maximum number of open file descriptors.
        max_descriptors: Gauge("process_max_fds", []),
        /// Start time of the process in seconds since the Unix epoch.
        start_time: Gauge("process_start_time_seconds", []),
    }
}

/// Adds the metrics of this process, or nothing if the operating system does not report them.
pub(crate) fn collect(exposition: &mut Exposition) {
    let Ok(pid) = sysinfo::get_current_pid() else { return };
    let Ok(mut system) = System::new() else { return };
    let details = ProcessRefreshKind::nothing().without_tasks().with_cpu().with_memory();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, details);
    let Some(process) = system.process(pid) else { return };

    let metrics = ProcessMetrics::for_scrape();
    metrics.cpu.with([]).add(Duration::from_millis(process.accumulated_cpu_time()));
    metrics.resident_memory.with([]).set(process.memory());
    metrics.virtual_memory.with([]).set(process.virtual_memory());
    metrics.start_time.with([]).set(process.start_time());
    if let Some(count) = process.open_files() {
        metrics.open_descriptors.with([]).set(count);
    }
    if let Some(limit) = process.open_files_limit() {
        metrics.max_descriptors.with([]).set(limit);
    }
    exposition.add(&metrics);
}
