//! Validates a guest's imports. Errors name the unsupported import and suggest a fix.

use std::borrow::Cow;
use std::future::ready;

use coracle_engine::UnsupportedImport;
use coracle_engine::settings::{WASI_P3_DISABLED, has_wasi_p3};
use wasmtime::Engine;
use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, Linker, ResourceType};
use wasmtime_wasi_http::WasiHttpView;

use crate::http::candidate;
use crate::preview1;

/// The interfaces that the linker defines, without versions.
pub(crate) const SUPPORTED: [&str; 28] = [
    "coracle:lifecycle/stop",
    "coracle:permissions/permissions",
    "coracle:process/processes",
    "wasi:cli/environment",
    "wasi:cli/exit",
    "wasi:cli/stderr",
    "wasi:cli/stdin",
    "wasi:cli/stdout",
    "wasi:cli/terminal-input",
    "wasi:cli/terminal-output",
    "wasi:cli/terminal-stderr",
    "wasi:cli/terminal-stdin",
    "wasi:cli/terminal-stdout",
    "wasi:clocks/monotonic-clock",
    "wasi:clocks/wall-clock",
    "wasi:filesystem/preopens",
    "wasi:filesystem/types",
    "wasi:http/outgoing-handler",
    "wasi:http/types",
    "wasi:io/error",
    "wasi:io/poll",
    "wasi:io/streams",
    "wasi:random/insecure",
    "wasi:random/insecure-seed",
    "wasi:random/random",
    "wasi:sockets/instance-network",
    "wasi:sockets/ip-name-lookup",
    "wasi:sockets/network",
];
/// The other interfaces of `wasi:sockets`, which have one name as a prefix of another.
const SUPPORTED_SOCKETS: [&str; 4] = [
    "wasi:sockets/tcp",
    "wasi:sockets/tcp-create-socket",
    "wasi:sockets/udp",
    "wasi:sockets/udp-create-socket",
];

/// The packages of which the linker defines version 0.3.
const P3_PACKAGES: [&str; 6] =
    ["wasi:cli", "wasi:clocks", "wasi:filesystem", "wasi:http", "wasi:random", "wasi:sockets"];

/// The dates of the WASI release candidates that Spin's SDKs import along with the released versions.
const RELEASE_CANDIDATES: [&str; 2] = [candidate::VERSION, "@0.2.0-rc-2023-11-10"];

/// The prefixes of other interfaces that SDKs import whether or not an application uses them.
const OPTIONAL_PREFIXES: [&str; 3] = ["fermyon:spin/", "spin:", "wasi:otel/"];

const NEEDS_MANIFEST: &str =
    "only components can handle requests; deploy the module with a spin.toml, which converts it";

/// Why a guest that only handles events cannot run on its own.
pub(crate) const NEEDS_TRIGGER: &str =
    "MQTT and cron handlers need a trigger; deploy the module with a spin.toml";

/// Checks an import of a core module.
pub(crate) fn check_core(module: &str, name: &str) -> Result<(), UnsupportedImport> {
    let advice = match module {
        preview1::MODULE
        | preview1::MODULE_PREVIEW0
        | preview1::MODULE_SOCKETS
        | preview1::MODULE_PROCESS
        | preview1::MODULE_PERMISSIONS
        | preview1::MODULE_FILES
        | preview1::MODULE_MATH => return Ok(()),
        _ if module.contains(':') || module == "$root" || module == "[export]$root" => {
            "only components can use this import; convert the module with `wasm-tools component new`, \
             or build it for wasm32-wasip2"
        }
        "gojs" | "go" => "the module was built for browsers; build it with GOOS=wasip1",
        "wbg" | "__wbindgen_placeholder__" | "__wbindgen_externref_xform__" => {
            "the module was built with wasm-bindgen for browsers; build it for wasm32-wasip1 or \
             wasm32-wasip2"
        }
        "env" => {
            "a library was not linked in, or the module was built for browsers; link everything \
             statically and build for wasm32-wasip1"
        }
        _ => {
            "modules can import WASI 0.1 and components WASI 0.2 and 0.3; link other dependencies statically"
        }
    };
    Err(UnsupportedImport { import: format!("{module}#{name}"), advice })
}

/// Checks the imports of a component.
pub(crate) fn check_component(engine: &Engine, component: &Component) -> Result<(), UnsupportedImport> {
    let ty = component.component_type();
    let mut needed = ty.imports(engine).filter(|(_, item)| !has_only_types(engine, &item.ty));
    needed.try_for_each(|(import, _)| check_interface(import))
}

/// Whether a component can import this interface, but traps if it calls one of its functions. The exceptions are
/// those that a handler of WASI `0.2.0-rc-2023-10-18` needs.
#[must_use]
pub fn is_unimplemented(import: &str) -> bool {
    let is_candidate =
        import.starts_with("wasi:") && RELEASE_CANDIDATES.iter().any(|date| import.ends_with(date));
    // The package of the MQTT trigger has only types.
    let is_optional = OPTIONAL_PREFIXES.iter().any(|prefix| import.starts_with(prefix))
        && !import.starts_with("spin:mqtt-trigger/");
    is_candidate || (is_optional && !coracle_host_interfaces::implements(import))
}

/// Returns `linker` with the component's [unimplemented](is_unimplemented) imports added.
pub(crate) fn with_stubs<'a, T: WasiHttpView + 'static>(
    linker: &'a Linker<T>,
    component: &Component,
) -> wasmtime::Result<Cow<'a, Linker<T>>> {
    let engine = component.engine();
    let ty = component.component_type();
    let mut linker = Cow::Borrowed(linker);
    for (import, item) in ty.imports(engine).filter(|(import, _)| is_unimplemented(import)) {
        let ComponentItem::ComponentInstance(interface) = item.ty else { continue };
        let mut instance = linker.to_mut().instance(import)?;
        for (name, item) in interface.exports(engine) {
            let defined = match item.ty {
                _ if !import.ends_with(candidate::VERSION) => None,
                ComponentItem::ComponentFunc(_) => candidate::define_function(&mut instance, name),
                ComponentItem::Resource(_) => candidate::define_resource(&mut instance, name),
                _ => None,
            };
            if defined.transpose()?.is_some() {
                continue;
            }
            let message = format!("the component called {import}#{name}, which Coracle does not implement");
            let fail = move || Err(wasmtime::Error::msg(message.clone()));
            match item.ty {
                ComponentItem::ComponentFunc(function) if function.async_() => {
                    instance.func_new_concurrent(name, move |_, _, _, _| Box::pin(ready(fail())))?;
                }
                ComponentItem::ComponentFunc(_) => instance.func_new(name, move |_, _, _, _| fail())?,
                // No function returns one.
                ComponentItem::Resource(_) => {
                    instance.resource(name, ResourceType::host::<()>(), |_, _| Ok(()))?
                }
                _ => {}
            }
        }
    }
    Ok(linker)
}

/// Returns why a guest with this export cannot run, if it has no supported entry point.
pub(crate) fn unsupported_entry_point(export: &str) -> Option<&'static str> {
    let name = export.split('@').next().unwrap_or_default();
    match name {
        "handle-http-request" | "fermyon:spin/inbound-http#handle-request" => Some(NEEDS_MANIFEST),
        "wasi:http/incoming-handler" if export.contains('#') => Some(NEEDS_MANIFEST),
        "handle-message" | "handle-cron-event" => Some(NEEDS_TRIGGER),
        "handle-redis-message" | "fermyon:spin/inbound-redis" | "spin:redis/inbound-redis" => {
            Some("Spin's Redis trigger is not supported")
        }
        _ if name.starts_with("wasi:") && export.contains("-rc-") => {
            Some("this release candidate of WASI is not supported; update the SDK")
        }
        _ => None,
    }
}

/// Whether an import needs no implementation, as when composed components share an interface of types.
fn has_only_types(engine: &Engine, item: &ComponentItem) -> bool {
    match item {
        ComponentItem::Type(_) | ComponentItem::Resource(_) => true,
        ComponentItem::ComponentInstance(instance) => {
            instance.exports(engine).all(|(_, item)| has_only_types(engine, &item.ty))
        }
        _ => false,
    }
}

/// Checks an import of a component by its name.
pub(crate) fn check_interface(import: &str) -> Result<(), UnsupportedImport> {
    let (name, version) = import.split_once('@').unwrap_or((import, ""));
    if coracle_host_interfaces::implements(import) || is_unimplemented(import) {
        return Ok(());
    }
    let known = SUPPORTED.contains(&name) || SUPPORTED_SOCKETS.contains(&name);
    let is_wasi = name.starts_with("wasi:");
    if known && (!is_wasi || version.starts_with("0.2.")) {
        return Ok(());
    }
    let package = name.split('/').next().unwrap_or_default();
    let is_p3 = P3_PACKAGES.contains(&package) && version.starts_with("0.3.");
    let advice = match package {
        _ if is_p3 && version.contains("-rc") => {
            "early release candidates of WASI 0.3 are not supported; update the SDK"
        }
        _ if is_p3 && !has_wasi_p3() => WASI_P3_DISABLED,
        _ if is_p3 => return Ok(()),
        _ if known => "this version of WASI is not supported; build for WASI 0.2 or 0.3",
        "wasi:keyvalue" => {
            "use version 0.2.0-draft or 0.2.0-draft2 of the store, atomics and batch interfaces"
        }
        "wasi:config" => "use version 0.2.0-rc.1 of the store interface, or environment variables",
        "wasi:logging" => "use version 0.1.0-draft, or write to standard error",
        "wasi:blobstore" => "use version 0.2.0-draft",
        "wasmcloud:messaging" | "wasi:messaging" => "messaging is not supported",
        "wasi:nn" | "wasi:webgpu" => "accelerators are not available to guests",
        "wasi:tls" => "link a TLS library into the guest",
        _ if !import.contains(':') => {
            "the runtime provides no imports with plain names; import the interface by its own name, or \
             compose the component with one that exports it"
        }
        _ => "compose the component with one that exports this interface",
    };
    Err(UnsupportedImport { import: import.to_owned(), advice })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_component_imports() {
        for good in [
            "wasi:cli/environment@0.2.0",
            "wasi:sockets/tcp@0.2.12",
            "wasi:http/types@0.2.3",
            "wasi:http/client@0.3.0",
            "coracle:lifecycle/stop@0.1.0",
            "wasi:keyvalue/store@0.2.0-draft",
            "fermyon:spin/llm@2.0.0",
            "wasi:cli/environment@0.2.0-rc-2023-10-18",
        ] {
            assert_eq!(check_interface(good), Ok(()), "{good}");
        }
        for bad in [
            "wasi:cli/environment@0.3.0-rc-2025-09-16",
            "wasi:cli/environment@0.20.0",
            "wasi:keyvalue/store@0.2.0",
            "acme:db/rows@1.0.0",
            "rows",
        ] {
            let error = check_interface(bad).unwrap_err().to_string();
            assert!(error.starts_with(&format!("unsupported import {bad}: ")), "{error}");
        }
    }

    #[test]
    fn checks_core_module_imports() {
        assert_eq!(check_core("wasi_snapshot_preview1", "fd_write"), Ok(()));
        assert_eq!(check_core("wasi_unstable", "fd_write"), Ok(()));
        let error = check_core("wasi:http/types@0.2.0", "x").unwrap_err().to_string();
        assert!(error.contains("convert the module"), "{error}");
        let error = check_core("env", "emscripten_sleep").unwrap_err().to_string();
        assert!(error.contains("env#emscripten_sleep"), "{error}");
    }
}
