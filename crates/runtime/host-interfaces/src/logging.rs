//! `wasi:logging`, which writes to the container's log.

use wasmtime::StoreContextMut;
use wasmtime::component::{ComponentType, Lift, Linker};

use crate::CapabilitiesView;

/// The names under which the interface has been published.
pub(crate) const INTERFACES: [&str; 2] = ["wasi:logging/logging@0.1.0-draft", "wasi:logging/logging"];
/// A longer context or message is truncated to this many bytes.
const TEXT_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
#[allow(dead_code, reason = "guests create the values")]
enum Level {
    #[component(name = "trace")]
    Trace,
    #[component(name = "debug")]
    Debug,
    #[component(name = "info")]
    Info,
    #[component(name = "warn")]
    Warn,
    #[component(name = "error")]
    Error,
    #[component(name = "critical")]
    Critical,
}

pub(crate) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    for name in INTERFACES {
        let log = |mut store: StoreContextMut<'_, T>, (level, context, message): (Level, String, String)| {
            store.data_mut().capabilities().context.container.log(format_line(level, &context, &message));
            Ok(())
        };
        linker.instance(name)?.func_wrap("log", log)?;
    }
    Ok(())
}

fn format_line(level: Level, context: &str, message: &str) -> String {
    let level = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR", "CRITICAL"][level as usize];
    let [context, message] = [context, message].map(|text| &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
    let separator = if context.is_empty() { "" } else { ": " };
    format!("{level} {context}{separator}{}\n", message.trim_end_matches('\n'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_one_bounded_line() {
        assert_eq!(format_line(Level::Warn, "db", "slow\n"), "WARN db: slow\n");
        assert_eq!(format_line(Level::Critical, "", "down"), "CRITICAL down\n");
        assert!(format_line(Level::Info, "", &"é".repeat(TEXT_BYTES_MAX)).len() < TEXT_BYTES_MAX + 16);
    }
}
