//! A cluster's public domain, and where the certificate of its API host is stored (decision 65).

use std::fmt;
use std::str::FromStr;

/// The namespace of the API host's certificate and ACME challenge. Nodes cannot read it.
pub const API_NAMESPACE: &str = "kube-system";
/// The Secret with the API host's certificate.
pub const API_SECRET: &str = "coracle-api-tls";
/// The first label of the API host. It is not `api`, which applications are likely to want.
const API_LABEL: &str = "coracle";

/// A valid public domain name, in lower case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Domain(String);

/// The error for a name that no ACME server would issue certificates below.
#[derive(Debug, thiserror::Error)]
#[error("expected a public domain name such as example.com, without a scheme, port or wildcard")]
pub struct InvalidDomain;

impl Domain {
    /// The host of the API and the console.
    #[must_use]
    pub fn api_host(&self) -> String {
        format!("{API_LABEL}.{}", self.0)
    }
}

impl FromStr for Domain {
    type Err = InvalidDomain;

    fn from_str(text: &str) -> Result<Self, InvalidDomain> {
        let domain = Self(text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase());
        let (_, top_level) = domain.0.rsplit_once('.').ok_or(InvalidDomain)?;
        let is_address = top_level.bytes().all(|byte| byte.is_ascii_digit());
        let is_name = coracle_api::names::dns1123_subdomain(&domain.api_host()).is_empty();
        if is_name && !is_address && top_level != "localhost" { Ok(domain) } else { Err(InvalidDomain) }
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_public_domain_names() {
        assert_eq!("Example.com.".parse::<Domain>().unwrap().api_host(), "coracle.example.com");
        for text in
            ["", "com", "192.0.2.1", "a.localhost", "*.a.test", "https://a.test", "a.test:443", ".test"]
        {
            assert!(text.parse::<Domain>().is_err(), "{text}");
        }
    }
}
