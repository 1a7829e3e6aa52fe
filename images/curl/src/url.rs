//! HTTP URLs. Paths and queries are sent as they are written.

use crate::Failure;

#[derive(Clone)]
pub struct Url {
    pub is_https: bool,
    /// The decoded `USER:PASSWORD`.
    pub credentials: Option<Vec<u8>>,
    /// The `Host` header: the host, and the port unless it is the default.
    pub authority: String,
    pub host: String,
    pub port: u16,
    /// The path and query.
    pub target: String,
}

impl Url {
    pub fn parse(text: &str) -> Result<Self, Failure> {
        let invalid = || (3, format!("URL rejected: invalid URL '{text}'"));
        let (scheme, rest) = split_scheme(text).unwrap_or(("http", text));
        let (is_https, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (false, 80),
            "https" => (true, 443),
            _ => return Err((1, format!("Protocol \"{scheme}\" not supported"))),
        };
        let rest = rest.split('#').next().unwrap_or_default();
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (user, authority) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (host, port.parse().map_err(|_| invalid())?),
            None => (authority, default_port),
        };
        if host.is_empty() || text.bytes().any(|byte| byte <= b' ') {
            return Err(invalid());
        }
        let no_password = (!user.contains(':')).then_some(b':');
        let credentials = percent_encoding::percent_decode_str(user).chain(no_password);
        Ok(Self {
            is_https,
            credentials: (!user.is_empty()).then(|| credentials.collect()),
            authority: if port == default_port { host } else { authority }.to_owned(),
            host: host.trim_matches(['[', ']']).to_ascii_lowercase(),
            port,
            target: format!("/{}", target.strip_prefix('/').unwrap_or(target)),
        })
    }

    pub fn origin(&self) -> String {
        format!("{}://{}", self.scheme(), self.authority)
    }

    pub fn path(&self) -> &str {
        self.target.split('?').next().unwrap_or_default()
    }

    /// Resolves a `Location` header.
    pub fn join(&self, location: &str) -> String {
        let origin = self.origin();
        let location = location.replace(' ', "%20");
        match location.as_bytes() {
            _ if split_scheme(&location).is_some() => location,
            [b'/', b'/', ..] => format!("{}:{location}", self.scheme()),
            [b'/', ..] => origin + &location,
            [b'?', ..] => origin + self.path() + &location,
            _ => {
                let mut directory = parent(self.path());
                let mut rest = location.trim_start_matches("./");
                while let Some(below) = rest.strip_prefix("../") {
                    (directory, rest) = (parent(directory), below);
                }
                format!("{origin}{directory}/{rest}")
            }
        }
    }

    fn scheme(&self) -> &str {
        if self.is_https { "https" } else { "http" }
    }
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn split_scheme(text: &str) -> Option<(&str, &str)> {
    text.split_once("://").filter(|(scheme, _)| !scheme.contains(['/', '?', '#']))
}
