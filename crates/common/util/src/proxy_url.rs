//! The URL and credentials of a cluster's local proxy, and the environment variables that make clients use it.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use subtle::ConstantTimeEq as _;

const USER: &str = "coracle";
/// What clients reach directly: the proxy does not connect to arbitrary loopback ports. Some clients do not
/// understand CIDRs.
const DIRECT: &str = "localhost,127.0.0.1,127.0.0.0/8,::1";

/// `http://coracle:PASSWORD@127.0.0.1:PORT`. Only `Display` shows the password.
#[derive(Clone)]
pub struct ProxyUrl {
    address: SocketAddr,
    password: String,
}

/// A text is not the URL of a cluster's proxy.
#[derive(Debug, thiserror::Error)]
#[error("invalid proxy URL: expected http://{USER}:PASSWORD@ADDRESS:PORT")]
pub struct InvalidProxyUrl;

impl ProxyUrl {
    /// The environment variables that direct clients to the proxy. `no_proxy` is a comma-separated list of further
    /// hosts to reach directly; `*` is ignored, since it would disable the proxy.
    #[must_use]
    pub fn environment(&self, no_proxy: Option<&str>) -> Vec<(&'static str, String)> {
        let direct = match no_proxy.filter(|list| !matches!(*list, "" | "*")) {
            Some(list) => format!("{DIRECT},{list}"),
            None => DIRECT.to_owned(),
        };
        let names = [
            "CORACLE_PROXY",
            "HTTP_PROXY",
            "http_proxy",
            "HTTPS_PROXY",
            "https_proxy",
            "ALL_PROXY",
            "all_proxy",
        ];
        let proxies = names.into_iter().map(|name| (name, self.to_string()));
        proxies.chain([("NO_PROXY", direct.clone()), ("no_proxy", direct)]).collect()
    }

    /// A URL with a random 128-bit password.
    #[must_use]
    pub fn generate(address: SocketAddr) -> Self {
        Self { address, password: format!("{:032x}", rand::random::<u128>()) }
    }

    /// Checks a client's credentials.
    #[must_use]
    pub fn accepts(&self, user: &[u8], password: &[u8]) -> bool {
        user == USER.as_bytes() && bool::from(password.ct_eq(self.password.as_bytes()))
    }
}

impl FromStr for ProxyUrl {
    type Err = InvalidProxyUrl;

    fn from_str(text: &str) -> Result<Self, InvalidProxyUrl> {
        let rest = text.strip_prefix(&format!("http://{USER}:"));
        let (password, address) = rest.and_then(|rest| rest.split_once('@')).ok_or(InvalidProxyUrl)?;
        Ok(Self { address: address.parse().map_err(|_| InvalidProxyUrl)?, password: password.to_owned() })
    }
}

impl fmt::Display for ProxyUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "http://{USER}:{}@{}", self.password, self.address)
    }
}

impl fmt::Debug for ProxyUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProxyUrl").field("address", &self.address).finish_non_exhaustive()
    }
}
