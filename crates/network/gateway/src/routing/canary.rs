//! Selects between a primary backend and its canary, with the precedence of ingress-nginx: session affinity,
//! header, cookie, weight.

use coracle_routing::gateway::table;
use http::HeaderMap;

use super::fields::{cookies, is_named};
use super::matcher::{Regexes, Value};
use crate::upstream::Endpoints;

/// See [`table::Canary`].
#[derive(Debug)]
pub(super) struct Canary {
    config: table::Canary,
    header_value: Option<Value>,
}

impl Canary {
    /// Returns `None` if the header's regex is invalid.
    pub(super) fn new(config: &table::Canary, regexes: &mut Regexes) -> Option<Self> {
        let header_value = match &config.header_value {
            Some(value) => Some(Value::new(value, regexes)?),
            None => None,
        };
        Some(Self { config: config.clone(), header_value })
    }

    /// Whether a request goes to the canary. `session` is the endpoint in its affinity cookie.
    pub(super) fn selects(
        &self,
        headers: &HeaderMap,
        session: Option<u64>,
        primary: Option<&Endpoints>,
        canary: &Endpoints,
    ) -> bool {
        let has_session =
            |all: &Endpoints| session.is_some_and(|id| all.usable.iter().any(|endpoint| endpoint.id == id));
        if !canary.can_serve() || primary.is_some_and(has_session) {
            return false;
        }
        let by_cookie = || choice(cookies(headers, self.config.cookie.as_ref()?).next()?);
        let by_weight = || rand::random_range(0..self.config.weight_total.max(1)) < self.config.weight;
        (self.config.keeps_sessions && has_session(canary))
            || self.by_header(headers).or_else(by_cookie).unwrap_or_else(by_weight)
    }

    fn by_header(&self, headers: &HeaderMap) -> Option<bool> {
        let name = self.config.header.as_ref()?;
        let (_, value) = headers.iter().find(|(header, _)| is_named(header, name))?;
        let text = str::from_utf8(value.as_bytes()).ok()?;
        match &self.header_value {
            Some(expected) => expected.matches(text).then_some(true),
            None => choice(text),
        }
    }
}

fn choice(text: &str) -> Option<bool> {
    match text {
        "always" => Some(true),
        "never" => Some(false),
        _ => None,
    }
}
