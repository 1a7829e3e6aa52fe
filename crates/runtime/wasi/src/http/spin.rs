//! The outgoing requests of a Spin component: `allowed_outbound_hosts`, and requests to its own application.

use std::sync::{Arc, Weak};

use coracle_hint::Message;
use coracle_host_interfaces::Grants;
use coracle_spin::outbound::{SELF_HOST, chained_component};
use futures::future::BoxFuture;
use http::{Request, Response, Uri};
use wasmtime_wasi_http::{Error, WasiBody};

/// Handles the requests that an application sends to itself, without using the network.
pub(crate) trait LocalService: Send + Sync {
    /// Passes a request to `component`, or routes it by its path if that is `None`.
    fn call(
        self: Arc<Self>,
        request: Request<WasiBody>,
        component: Option<String>,
    ) -> BoxFuture<'static, Response<WasiBody>>;

    /// Writes a message to the container's log.
    fn log_error(&self, message: &str);
}

/// Decides where a component's requests go.
pub(crate) struct SpinEgress {
    pub(crate) grants: Arc<Grants>,
    /// Weak, because the service owns the instances.
    pub(crate) service: Weak<dyn LocalService>,
}

pub(super) enum Destination {
    Network,
    Local(Arc<dyn LocalService>, Option<String>),
}

impl SpinEgress {
    /// # Errors
    /// [`Error::HttpRequestDenied`] if the manifest does not allow the request.
    pub(super) fn destination(&self, uri: &Uri) -> Result<Destination, Error> {
        let service = self.service.upgrade().ok_or(Error::DestinationUnavailable)?;
        let scheme = uri.scheme_str().unwrap_or("https");
        let host = uri.host().unwrap_or_default();
        let is_self = host.is_empty() || host.eq_ignore_ascii_case(SELF_HOST);
        let is_allowed = self.grants.outbound_hosts.as_ref().is_none_or(|hosts| {
            if is_self { hosts.allows_self() } else { hosts.allows(scheme, host, uri.port_u16()) }
        });
        if !is_allowed {
            let entry = uri
                .authority()
                .filter(|_| !is_self)
                .map_or("self", |authority| authority.as_str().rsplit('@').next().unwrap_or_default());
            let hint = format!("add \"{scheme}://{entry}\" to the component's allowed_outbound_hosts");
            service.log_error(&Message::new("outgoing request denied").hint(hint).to_string());
            return Err(Error::HttpRequestDenied);
        }
        Ok(match chained_component(host) {
            None if !is_self => Destination::Network,
            component => Destination::Local(service, component.map(str::to_owned)),
        })
    }
}
