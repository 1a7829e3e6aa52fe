//! The ingress-nginx annotations for access control. An Ingress whose access control is invalid or unsupported
//! fails closed, since serving it would expose what its author meant to protect.

use std::collections::BTreeMap;

use coracle_host_ownership::nginx::{PREFIX, annotations, boolean, is_canary};
use coracle_objects::object;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::reader::Reader;
use super::{external_auth, foreign};
use crate::gateway::private_paths;
use crate::gateway::table::{Access, BasicAuth, RateLimits, Reference, ReferenceKind, SourceRanges};

/// Maximum ranges per list, which each request searches. An Ingress with more is closed.
const RANGES_MAX: usize = 4096;
/// Maximum ranges of a list times the routes of its Ingress, since a checkpoint has a copy per route.
const RANGE_COPIES_MAX: usize = 128 << 10;
/// Maximum size of the list of private paths, and of its copies for all routes. An Ingress with more is closed.
const PRIVATE_BYTES_MAX: usize = 64 << 10;
const PRIVATE_COPIES_BYTES_MAX: usize = 4 << 20;
const DEFAULT_BURST_MULTIPLIER: u32 = 5;
/// Maximum annotations that one event names.
const NAMES_MAX: usize = 8;
/// Parts of the names of annotations, of any controller, that protect a whole host.
const HOST_PROTECTIONS: [&str; 5] =
    ["auth-tls-secret", "server-snippet", "tls.options", "mutual-auth", "client-ca"];

/// Reads the access control of an Ingress with at most `routes` routes; `None` if it has none.
pub(super) fn parse(reader: &mut Reader<'_>, meta: &ObjectMeta, routes: usize) -> Option<Access> {
    let ranges_max = RANGES_MAX.min(RANGE_COPIES_MAX / routes.max(1));
    let allowlist = preferred(reader, "allowlist-source-range", "whitelist-source-range");
    let allowed = ranges(reader, allowlist, ranges_max);
    if allowed.as_ref().is_some_and(|ranges| ranges.0.is_empty()) {
        reader.close_for(allowlist, "the list is empty");
    }
    let satisfy = |text: &str| matches!(text, "any" | "all").then(|| text == "any");
    let access = Access {
        limits: rate_limits(reader, ranges_max),
        denied: ranges(reader, "denylist-source-range", ranges_max).unwrap_or_default(),
        allowed: allowed.unwrap_or_default(),
        basic: basic_auth(reader, meta),
        external: external_auth::parse(reader),
        satisfies_any: reader.take_strict("satisfy", "any or all", satisfy).unwrap_or(false),
        private_paths: private(reader, meta, routes),
    };
    let own = reader.take_names(restricts_access).into_iter().map(|name| format!("{PREFIX}{name}"));
    let others = foreign::protections(meta).map(|(key, _)| key.to_owned());
    let unsupported: Vec<String> = own.chain(others).take(NAMES_MAX).collect();
    if !unsupported.is_empty() {
        let scope = if protects_hosts(meta) { "all Ingresses for the same hosts" } else { "this Ingress" };
        let cause = format!("unsupported annotations may protect {scope}: {}", unsupported.join(", "));
        reader.close("UnsupportedAccessControl", &cause);
    }
    Some(access).filter(|access| *access != Access::default())
}

/// The annotations that decide which requests an Ingress admits, whether gateways support them or not.
pub fn access_annotations(meta: &ObjectMeta) -> BTreeMap<String, String> {
    let is_selected = |name: &str, value: &str| {
        restricts_access(name, value)
            || name == "satisfy"
            || name.starts_with("limit-")
            || (name == "force-ssl-redirect" && boolean(value) == Some(true))
    };
    let own = annotations(meta).filter(|(name, value)| is_selected(name, value));
    let own = own.map(|(name, value)| (format!("{PREFIX}{name}"), value));

    let paths =
        object::annotation(meta, private_paths::ANNOTATION).map(|list| (private_paths::ANNOTATION, list));
    let others = foreign::protections(meta).chain(paths).map(|(key, value)| (key.to_owned(), value));
    own.chain(others).map(|(key, value)| (key, value.to_owned())).collect()
}

/// The Secret with the password hashes that an Ingress needs.
pub fn password_secret(ingress: &Ingress) -> Option<Reference> {
    let basic = basic_auth(&mut Reader::new(&ingress.metadata), &ingress.metadata)?;
    (!is_canary(ingress)).then_some(basic.secret)
}

/// The first access control annotation of a canary that its primary Ingress does not have with the same value.
/// Only the primary's annotations apply, so such a canary gets no requests.
pub fn ignored_access_control(canary: &Ingress, primary: &Ingress) -> Option<String> {
    // Charts and deployment tools leave unused settings empty.
    let own = annotations(&canary.metadata)
        .filter(|(name, value)| !value.is_empty() && restricts_access(name, value));
    let own = own.map(|(name, value)| (format!("{PREFIX}{name}"), value));
    let others = foreign::protections(&canary.metadata).map(|(key, value)| (key.to_owned(), value));
    own.chain(others).find_map(|(key, value)| {
        let is_inherited =
            object::annotation(&primary.metadata, &key).is_some_and(|annotation| annotation.trim() == value);
        (!is_inherited).then_some(key)
    })
}

/// Whether an Ingress has unsupported access control that also applies to the other Ingresses of its hosts.
pub(super) fn protects_hosts(meta: &ObjectMeta) -> bool {
    let own = annotations(meta).filter(|(name, value)| !value.is_empty() && restricts_access(name, value));
    own.chain(foreign::protections(meta))
        .any(|(name, _)| HOST_PROTECTIONS.iter().any(|part| name.contains(part)))
}

/// Whether an annotation requests that the certificates of backends are verified.
pub(super) fn verifies_backends(name: &str, value: &str) -> bool {
    name == "proxy-ssl-verify" && !matches!(value, "" | "off" | "false")
}

/// Whether ignoring an annotation could let in requests that ingress-nginx rejects, or send them to a backend with
/// less protection. Snippets can contain anything.
fn restricts_access(name: &str, value: &str) -> bool {
    match name {
        "enable-modsecurity"
        | "enable-owasp-core-rules"
        | "enable-global-auth"
        | "ssl-passthrough"
        | "secure-backends" => boolean(value) != Some(false),
        "limit-rps" | "limit-rpm" | "limit-connections" | "global-rate-limit" => true,
        "proxy-ssl-verify" => verifies_backends(name, value),
        "proxy-ssl-secret" | "secure-verify-ca-secret" => !value.is_empty(),
        // Gateways accept TLS 1.2 and 1.3.
        "proxy-ssl-protocols" => value.contains("TLSv1.3") && !value.contains("TLSv1.2"),
        // These only affect performance.
        _ if name.starts_with("auth-cache-") || name.starts_with("auth-keepalive") => false,
        _ => name.starts_with("auth-") || name.contains("-snippet") || name.contains("-source-range"),
    }
}

fn basic_auth(reader: &mut Reader<'_>, meta: &ObjectMeta) -> Option<BasicAuth> {
    // Another type stays unread, and is reported as unsupported.
    reader.take_names(|name, value| name == "auth-type" && value == "basic").pop()?;
    if !reader.has("auth-secret") {
        reader.close_for("auth-type", "auth-secret is missing");
    }
    let namespace = meta.namespace.clone().unwrap_or_default();
    let name = reader.take_strict("auth-secret", "a Secret in the namespace of the Ingress", |text| {
        let (owner, name) = text.split_once('/').unwrap_or((&namespace, text));
        (owner == namespace && !name.is_empty() && !name.contains('/')).then(|| name.to_owned())
    });
    let kind = reader.take_strict("auth-secret-type", "auth-file or auth-map", |text| match text {
        "auth-file" => Some(ReferenceKind::PasswordFile),
        "auth-map" => Some(ReferenceKind::PasswordMap),
        _ => None,
    });
    let line = |text: &str| (!text.contains(char::is_control)).then(|| text.to_owned());
    let realm = reader.take_strict("auth-realm", "one line of text", line).unwrap_or_default();
    let secret = Reference { kind: kind.unwrap_or(ReferenceKind::PasswordFile), namespace, name: name? };
    Some(BasicAuth { secret, realm })
}

fn private(reader: &mut Reader<'_>, meta: &ObjectMeta, routes: usize) -> Vec<String> {
    let list = object::annotation(meta, private_paths::ANNOTATION).unwrap_or_default();
    let bytes_max = PRIVATE_BYTES_MAX.min(PRIVATE_COPIES_BYTES_MAX / routes.max(1));
    let is_path = |path: &str| path.starts_with('/');
    if list.len() > bytes_max || !list.split_whitespace().all(is_path) {
        let key = private_paths::ANNOTATION;
        let cause =
            format!("invalid {key}: expected at most {bytes_max} bytes of paths, separated by spaces");
        reader.close("InvalidAccessControl", &cause);
        return Vec::new();
    }
    list.split_whitespace().map(private_paths::canonical).collect()
}

fn rate_limits(reader: &mut Reader<'_>, ranges_max: usize) -> Option<RateLimits> {
    let exempt = preferred(reader, "limit-allowlist", "limit-whitelist");
    let exempt = ranges(reader, exempt, ranges_max).unwrap_or_default();
    let mut number =
        |name| reader.take_strict(name, "a non-negative integer", |text| text.parse::<u32>().ok());
    let limits = RateLimits {
        per_second: number("limit-rps").unwrap_or(0),
        per_minute: number("limit-rpm").unwrap_or(0),
        burst_multiplier: number("limit-burst-multiplier").unwrap_or(DEFAULT_BURST_MULTIPLIER),
        concurrent: number("limit-connections").unwrap_or(0),
        exempt,
    };
    (limits.per_second > 0 || limits.per_minute > 0 || limits.concurrent > 0).then_some(limits)
}

/// Selects between an annotation and its older alias.
fn preferred(reader: &mut Reader<'_>, name: &'static str, alias: &'static str) -> &'static str {
    if !reader.has(name) {
        return alias;
    }
    if reader.take_text(alias).is_some() {
        reader.ignore(alias, &format!("{name} takes precedence"));
    }
    name
}

fn ranges(reader: &mut Reader<'_>, name: &str, max: usize) -> Option<SourceRanges> {
    let ranges = reader.take_text(name)?.parse::<SourceRanges>().ok().filter(|ranges| ranges.0.len() <= max);
    if ranges.is_none() {
        reader.close_for(
            name,
            &format!("expected a comma-separated list of at most {max} IP addresses or CIDRs"),
        );
    }
    ranges
}
