//! Describes what a module can do in this runtime, from the names of its imports and exports.

use coracle_images::{ModuleInfo, ModuleReport};
use serde_json::{Value, json};

use crate::imports::is_unimplemented;
use crate::preview1;

/// The exports that handle HTTP requests, without versions.
const HANDLERS: [&str; 4] =
    ["wasi:http/incoming-handler", "wasi:http/handler", "fermyon:spin/inbound-http", "handle-http-request"];
/// The ID and title of each capability, and what it allows.
const CAPABILITIES: [(&str, &str, &str); 11] = [
    ("files", "Files", "Read and write files in the image and volumes"),
    ("sockets", "Network sockets", "Listen, connect and resolve DNS names, subject to NetworkPolicies"),
    ("accept", "Incoming connections", "Accept connections on declared container ports"),
    ("http", "Outgoing HTTP", "Send requests, subject to NetworkPolicies"),
    ("environment", "Environment", "Read environment variables and arguments, including Secret values"),
    ("values", "Data stores", "Use key-value stores, blob storage or SQLite"),
    ("databases", "Databases and brokers", "Connect to PostgreSQL, Redis or an MQTT broker"),
    ("processes", "Subprocesses", "Run other modules in the image, each with its own capabilities"),
    ("clocks", "Clocks", "Read the time and sleep"),
    ("random", "Random numbers", "Generate random bytes"),
    ("basics", "Standard I/O", "Read stdin, write logs and exit"),
];

/// Returns a module's metadata with the additional fields `capabilities`, `httpHandler` and `canServe`.
pub(crate) fn describe(module: &ModuleInfo) -> Value {
    let ModuleReport { imports, exports, .. } = &module.facts;
    let granting = |id: &str| imports.iter().filter(|name| capability(name) == Some(id)).collect::<Vec<_>>();
    let has = |id: &str| !granting(id).is_empty();
    // Accepting connections is partial access to sockets, so neither is reported as absent alongside the other.
    let is_listed = |id: &str| match id {
        "accept" => has(id),
        "sockets" => has(id) || !has("accept"),
        _ => true,
    };
    let is_handler =
        exports.iter().filter_map(|name| name.split('@').next()).any(|name| HANDLERS.contains(&name));
    let mut description = json!(module);
    description["httpHandler"] = is_handler.into();
    description["canServe"] = (is_handler || has("sockets") || has("accept") || has("processes")).into();
    description["capabilities"] = CAPABILITIES
        .into_iter()
        .filter(|(id, ..)| is_listed(id))
        .map(|(id, title, allows)| json!({"id": id, "title": title, "allows": allows, "imports": granting(id)}))
        .collect();
    description
}

/// The ID of the capability that an import grants; `None` if it is unknown, or traps when it is called.
fn capability(import: &str) -> Option<&'static str> {
    let Some(interface) = import.split('@').next()?.split_once('/') else { return core_capability(import) };
    Some(match interface {
        _ if is_unimplemented(import) => return None,
        ("wasi:filesystem" | "coracle:permissions", _) => "files",
        ("wasi:sockets", _) => "sockets",
        ("wasi:http", "types")
        | ("fermyon:spin", "rdbms-types")
        | ("coracle:compression" | "coracle:crypto" | "coracle:tls", _) => "basics",
        ("wasi:http", _) => "http",
        ("wasi:cli", "environment")
        | ("wasi:config" | "spin:variables", _)
        | ("fermyon:spin", "variables" | "config") => "environment",
        ("wasi:keyvalue" | "wasi:blobstore" | "spin:key-value" | "spin:sqlite", _)
        | ("fermyon:spin", "key-value" | "sqlite") => "values",
        ("spin:postgres" | "spin:redis" | "spin:mqtt", _)
        | ("fermyon:spin", "postgres" | "redis" | "mqtt") => "databases",
        ("coracle:process", _) => "processes",
        ("wasi:clocks", _) => "clocks",
        ("wasi:random", _) => "random",
        ("wasi:cli" | "wasi:io" | "wasi:logging" | "wasi:otel" | "coracle:lifecycle", _) => "basics",
        _ => return None,
    })
}

fn core_capability(import: &str) -> Option<&'static str> {
    let (module, function) = import.split_once('.')?;
    Some(match module {
        preview1::MODULE_SOCKETS => "sockets",
        preview1::MODULE_PROCESS => "processes",
        preview1::MODULE_PERMISSIONS | preview1::MODULE_FILES => "files",
        preview1::MODULE_MATH => "basics",
        preview1::MODULE | preview1::MODULE_PREVIEW0 => match function.split_once('_')? {
            ("path", _) | ("fd", "readdir") => "files",
            ("sock", "accept" | "recv" | "send" | "shutdown") => "accept",
            ("sock", _) => "sockets",
            ("environ" | "args", _) => "environment",
            ("clock" | "poll", _) => "clocks",
            ("random", _) => "random",
            _ => "basics",
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_linked_interface_has_a_capability() {
        for import in crate::imports::SUPPORTED.iter().chain(coracle_host_interfaces::INTERFACES) {
            assert!(CAPABILITIES.iter().any(|(id, ..)| capability(import) == Some(*id)), "{import}");
        }
    }

    #[test]
    fn reports_only_what_a_module_can_use() {
        for (import, export, expected, can_serve) in [
            ("wasi:http/client@0.3.0", "wasi:http/handler@0.3.0", Some("http"), true),
            ("wasi:http/outgoing-handler@0.2.3", "wasi:cli/run@0.2.3", Some("http"), false),
            ("wasi:http/types@0.2.3", "wasi:http/incoming-handler@0.2.3", Some("basics"), true),
            ("wasi:sockets/types@0.3.0", "wasi:cli/run@0.3.0", Some("sockets"), true),
            ("fermyon:spin/postgres", "wasi:cli/run@0.2.3", None, false),
            ("wasi_snapshot_preview1.sock_accept", "_start", Some("accept"), true),
            ("env.path_open", "_start", None, false),
        ] {
            let mut module = ModuleInfo::of(b"\0asm\x01\0\0\0").unwrap();
            module.facts.imports = vec![import.into()];
            module.facts.exports = vec![export.into()];
            let description = describe(&module);
            let granted = description["capabilities"]
                .as_array()
                .unwrap()
                .iter()
                .find(|capability| capability["imports"][0] == import);
            assert_eq!(granted.and_then(|capability| capability["id"].as_str()), expected, "{import}");
            assert_eq!(description["canServe"], can_serve, "{import}");
        }
    }
}
