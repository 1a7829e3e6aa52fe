//! Redis URLs, as registered with [IANA](https://www.iana.org/assignments/uri-schemes/prov/redis).

use percent_encoding::percent_decode_str;
use redis::RedisConnectionInfo;

use super::Error;

/// Maximum length of a URL. It leaves space for a token as the password. A longer URL is invalid.
pub(super) const URL_BYTES_MAX: usize = 4096;
const DEFAULT_PORT: u16 = 6379;

/// A server, and how to log in to it. It does not implement `Debug`, since it includes the password.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Address {
    pub(super) uses_tls: bool,
    /// A lowercase name, or an IP address without brackets.
    pub(super) host: String,
    pub(super) port: u16,
    user: String,
    password: Option<String>,
    database: u32,
}

impl Address {
    /// Parses a `redis://` or `rediss://` URL. Options such as `#insecure` are rejected.
    pub(crate) fn parse(url: &str) -> Result<Self, Error> {
        Some(url)
            .filter(|url| url.len() <= URL_BYTES_MAX)
            .and_then(Self::from_url)
            .ok_or(Error::InvalidAddress)
    }

    fn from_url(url: &str) -> Option<Self> {
        let url =
            redis::parse_redis_url(url).filter(|url| url.query().is_none() && url.fragment().is_none())?;
        let decode = |text: &str| Some(percent_decode_str(text).decode_utf8().ok()?.into_owned());
        Some(Self {
            uses_tls: match url.scheme() {
                "redis" => false,
                "rediss" => true,
                _ => return None,
            },
            host: url
                .host_str()
                .filter(|host| !host.is_empty())?
                .trim_matches(['[', ']'])
                .to_ascii_lowercase(),
            port: url.port().unwrap_or(DEFAULT_PORT),
            user: decode(url.username())?,
            password: match url.password() {
                Some(password) => Some(decode(password)?),
                None => None,
            },
            database: match url.path().trim_matches('/') {
                "" => 0,
                number => number.parse().ok()?,
            },
        })
    }

    pub(super) fn scheme(&self) -> &'static str {
        if self.uses_tls { "rediss" } else { "redis" }
    }

    pub(super) fn login(&self) -> RedisConnectionInfo {
        let mut login = RedisConnectionInfo::default().set_skip_set_lib_name().set_db(self.database.into());
        if !self.user.is_empty() {
            login = login.set_username(&self.user);
        }
        match &self.password {
            Some(password) => login.set_password(password),
            None => login,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_urls() {
        let address = Address::parse("rediss://app:p%40ss@[::1]:7000/3").unwrap();
        let login = address.login();
        assert_eq!((address.scheme(), &*address.host, address.port), ("rediss", "::1", 7000));
        assert_eq!((login.username(), login.password(), login.db()), (Some("app"), Some("p@ss"), 3));

        let address = Address::parse("redis://Cache").unwrap();
        assert_eq!((address.scheme(), &*address.host, address.port), ("redis", "cache", 6379));
    }

    #[test]
    fn rejects_host_sockets_and_options() {
        for url in
            ["", "cache:6379", "redis://", "unix:///run/redis.sock", "rediss://a#insecure", "redis://a/x"]
        {
            assert!(Address::parse(url).is_err(), "{url}");
        }
    }
}
