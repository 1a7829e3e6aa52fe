//! Translates a rule's timeouts, and those filters that contain no references.

use std::time::Duration;

use super::conditions::Fault;
use super::objects::{CorsSpec, FilterSpec, Header, HeaderModifier, PathModifier, TimeoutsSpec, UrlParts};
use crate::gateway::table::{Cors, Filter, HeaderChanges, PathChange, Redirect, Timeouts};

/// Translates any filter but a mirror; `None` if it is unsupported. Fails for a value that is invalid in an
/// HTTP header or path.
pub(super) fn translate(spec: &FilterSpec) -> Result<Option<Filter>, Fault> {
    Ok(Some(match spec {
        FilterSpec { request_header_modifier: Some(modifier), .. } => {
            Filter::RequestHeaders(header_changes(modifier)?)
        }
        FilterSpec { response_header_modifier: Some(modifier), .. } => {
            Filter::ResponseHeaders(header_changes(modifier)?)
        }
        FilterSpec { request_redirect: Some(settings), .. } => Filter::Redirect(redirect(settings)?),
        FilterSpec { url_rewrite: Some(rewrite), .. } => {
            Filter::Rewrite { host: rewrite.hostname.clone(), path: path_change(&rewrite.path)? }
        }
        FilterSpec { cors: Some(settings), .. } => Filter::Cors(cors(settings)),
        _ => return Ok(None),
    }))
}

/// Translates timeouts. Zero disables a timeout.
pub(super) fn timeouts(spec: &TimeoutsSpec) -> Timeouts {
    let limit = |text: &Option<String>| duration(text.as_deref()?).filter(|limit| !limit.is_zero());
    Timeouts {
        request: limit(&spec.request),
        backend_request: limit(&spec.backend_request),
        ..Timeouts::default()
    }
}

/// Parses a GEP-2257 duration, such as `1m30s`.
fn duration(text: &str) -> Option<Duration> {
    let numbers = text.split(char::is_alphabetic).filter(|number| !number.is_empty());
    let units = text.split(char::is_numeric).filter(|unit| !unit.is_empty());
    let part = |(number, unit): (&str, &str)| {
        let (_, unit_ms) = [("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)]
            .into_iter()
            .find(|known| known.0 == unit)?;
        Some(Duration::from_millis(u64::from(number.parse::<u32>().ok()?) * unit_ms))
    };
    numbers.zip(units).map(part).sum()
}

fn header_changes(spec: &HeaderModifier) -> Result<HeaderChanges, Fault> {
    let header = |Header { name, value }: &Header| {
        if value.bytes().any(|byte| byte.is_ascii_control() && byte != b'\t') {
            return Err(Fault::new(
                "UnsupportedValue",
                format!("The value of header {name} contains a control character"),
            ));
        }
        Ok((name.to_ascii_lowercase(), value.clone()))
    };
    Ok(HeaderChanges {
        set: spec.set.iter().map(header).collect::<Result<_, _>>()?,
        add: spec.add.iter().map(header).collect::<Result<_, _>>()?,
        remove: spec.remove.iter().map(|name| name.to_ascii_lowercase()).collect(),
    })
}

fn redirect(spec: &UrlParts) -> Result<Redirect, Fault> {
    let scheme = spec.scheme.clone();
    let host = spec.hostname.clone();
    Ok(Redirect { scheme, host, port: spec.port, path: path_change(&spec.path)?, status: spec.status_code })
}

fn path_change(spec: &PathModifier) -> Result<Option<PathChange>, Fault> {
    let checked = |path: &String| {
        let is_absolute = path.is_empty() || path.starts_with('/');
        if is_absolute && path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte)) {
            return Ok(path.clone());
        }
        Err(Fault::new("UnsupportedValue", format!("{path:?} is not a valid URL path")))
    };
    let full = spec.replace_full_path.as_ref().map(|path| checked(path).map(PathChange::Full));
    full.or_else(|| spec.replace_prefix_match.as_ref().map(|path| checked(path).map(PathChange::Prefix)))
        .transpose()
}

fn cors(spec: &CorsSpec) -> Cors {
    Cors {
        origins: spec.allow_origins.clone(),
        methods: spec.allow_methods.clone(),
        headers: spec.allow_headers.clone(),
        exposed_headers: spec.expose_headers.clone(),
        allows_credentials: spec.allow_credentials,
        max_age_s: spec.max_age,
    }
}
