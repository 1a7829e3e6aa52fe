//! Converts HTTP triggers to routes.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use serde::Deserialize;
use serde_json::Value;

use super::AppError;
use crate::locked::LockedTrigger;
use crate::routes::{Route, StaticResponse, Target};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HttpConfig {
    route: Value,
    component: Option<String>,
    static_response: Option<ResponseConfig>,
    executor: Option<Executor>,
}

#[derive(Deserialize)]
struct Executor {
    #[serde(rename = "type")]
    kind: String,
}

#[derive(Deserialize)]
struct ResponseConfig {
    status_code: Option<u16>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    body: Option<String>,
}

pub(super) fn to_route(trigger: LockedTrigger) -> Result<Route, AppError> {
    let LockedTrigger { id, trigger_type, trigger_config, trigger_dependencies } = trigger;
    if trigger_type != "http" {
        return Err(AppError::Trigger(trigger_type));
    }
    if super::has_dependencies(&trigger_dependencies) {
        return Err(AppError::NotComposed(id));
    }
    let malformed = |problem: &str| AppError::Malformed(format!("trigger {id:?}: {problem}"));
    let config: HttpConfig =
        serde_json::from_value(trigger_config).map_err(|error| malformed(&error.to_string()))?;
    match config.executor.as_ref().map(|executor| executor.kind.as_str()) {
        None | Some("http" | "spin") => {}
        Some("wagi") => return Err(AppError::Wagi(id.clone())),
        Some(other) => return Err(AppError::Unsupported(format!("executor {other:?}"))),
    }
    let pattern = match config.route {
        Value::String(pattern) => Some(pattern),
        route if route["private"] == true => None,
        _ => return Err(malformed("expected a route that is a string or { private = true }")),
    };
    let target = match (config.component, config.static_response) {
        (Some(component), None) => Target::Component(component),
        (None, Some(response)) => {
            let response = to_response(response);
            Target::Static(Box::new(response.ok_or_else(|| malformed("invalid status code or header"))?))
        }
        _ => return Err(malformed("expected either a component or a static_response")),
    };
    Ok(Route { pattern, target })
}

fn to_response(config: ResponseConfig) -> Option<StaticResponse> {
    let status = StatusCode::from_u16(config.status_code.unwrap_or(200)).ok()?;
    let mut headers = HeaderMap::new();
    for (name, value) in &config.headers {
        let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
        headers.try_append(name, HeaderValue::from_str(value).ok()?).ok()?;
    }
    (!status.is_informational()).then(|| StaticResponse {
        status,
        headers,
        body: config.body.unwrap_or_default().into_bytes().into(),
    })
}
