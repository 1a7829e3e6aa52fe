//! The address of a broker, and how to log in to it.

use std::fmt::Display;

use percent_encoding::percent_decode_str;

use super::Error;

/// Maximum length of a URL, user name and password together. It leaves space for a token. More is an error.
pub(super) const BROKER_BYTES_MAX: usize = 16 << 10;

/// A broker, and how to log in to it. It does not implement `Debug`, since it includes the password.
#[derive(Clone, PartialEq, Eq)]
pub struct Broker {
    pub(super) url: String,
    pub(super) scheme: String,
    pub(super) uses_tls: bool,
    /// A lowercase name, or an IP address without brackets.
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) client_id: Option<String>,
    pub(super) username: String,
    pub(super) password: String,
    pub(super) keep_alive_seconds: u16,
}

impl Broker {
    /// Parses the settings of a connection. Empty credentials are not sent, and an interval of 0 disables pings.
    ///
    /// # Errors
    /// If a setting is invalid.
    pub fn new(
        url: String,
        username: String,
        password: String,
        keep_alive_seconds: u64,
    ) -> Result<Self, Error> {
        if url.len() + username.len() + password.len() > BROKER_BYTES_MAX {
            return Err(Error::Other(format!(
                "the MQTT address and credentials exceed {BROKER_BYTES_MAX} bytes"
            )));
        }
        if username.is_empty() && !password.is_empty() {
            return Err(Error::Other("invalid MQTT credentials: a password requires a user name".to_owned()));
        }
        let keep_alive_seconds = keep_alive_seconds.try_into().map_err(|_| {
            Error::Other("invalid MQTT keep-alive interval: expected at most 65535 seconds".to_owned())
        })?;
        Ok(Self {
            username,
            password,
            keep_alive_seconds,
            ..Self::from_url(&url).ok_or(Error::InvalidAddress)?
        })
    }

    fn from_url(text: &str) -> Option<Self> {
        let url: http::Uri = text.parse().ok()?;
        let scheme = url.scheme_str()?;
        let host = url.host()?;
        if host.is_empty() || url.path() != "/" || text.contains(['#', '&']) {
            return None;
        }
        let (uses_tls, default_port) = match scheme {
            "mqtt" | "tcp" => (false, 1883),
            "mqtts" | "ssl" => (true, 8883),
            _ => return None,
        };
        Some(Self {
            url: text.to_owned(),
            scheme: scheme.to_owned(),
            uses_tls,
            host: host.trim_matches(['[', ']']).to_ascii_lowercase(),
            // This also rejects credentials in the URL.
            port: match url.authority()?.as_str().strip_prefix(host)? {
                "" => default_port,
                rest => rest.strip_prefix(':')?.parse().ok()?,
            },
            client_id: match url.query() {
                Some(query) => Some(
                    percent_decode_str(query.strip_prefix("client_id=")?).decode_utf8().ok()?.into_owned(),
                ),
                None => None,
            },
            username: String::new(),
            password: String::new(),
            keep_alive_seconds: 0,
        })
    }

    pub(super) fn error(&self, cause: impl Display) -> Error {
        Error::ConnectionFailed(format!(
            "connection to MQTT broker {}:{} failed: {cause}",
            self.host, self.port
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_urls() {
        for (url, expected) in [
            ("mqtt://Broker", (false, "broker", 1883, None)),
            ("mqtts://broker/", (true, "broker", 8883, None)),
            ("ssl://[::1]:7000?client_id=a%20b", (true, "::1", 7000, Some("a b"))),
        ] {
            let broker = Broker::from_url(url).unwrap();
            assert_eq!((broker.uses_tls, &*broker.host, broker.port, broker.client_id.as_deref()), expected);
        }
        for url in ["", "a:1883", "ws://a", "mqtt://a:99999", "mqtt://a:1@a", "mqtt://a/b", "mqtt://a?x=1"] {
            assert!(Broker::from_url(url).is_none(), "{url}");
        }
    }
}
