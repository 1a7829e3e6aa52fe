//! Protocol negotiation from the request headers: SPDY/3.1 or WebSocket as the transport, with one of
//! Kubernetes' stream protocols on top.
//!
//! | stream protocol | used for |
//! |---|---|
//! | `channel.k8s.io`, `v2.` to `v5.channel.k8s.io` | exec and attach; v4 adds the exit code, and v5 lets a WebSocket client close stdin |
//! | `base64.channel.k8s.io`, `v4.base64.channel.k8s.io` | the same in text messages |
//! | `portforward.k8s.io` | port forwarding over SPDY |
//! | `SPDY/3.1+portforward.k8s.io` | the same, tunneled in binary WebSocket messages |
//! | `v4.channel.k8s.io`, `v4.base64.channel.k8s.io` | port forwarding over a WebSocket, with two channels for each port |

use http::header::{CONNECTION, HeaderMap, HeaderName, HeaderValue, UPGRADE};
use http::header::{SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

/// Header in which SPDY clients name stream protocols.
const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");
const SPDY: HeaderValue = HeaderValue::from_static("SPDY/3.1");
const WEBSOCKET: HeaderValue = HeaderValue::from_static("websocket");
/// Remote command protocols, most preferred first.
const COMMAND_SPDY: [(&str, u8); 4] =
    [("v4.channel.k8s.io", 4), ("v3.channel.k8s.io", 3), ("v2.channel.k8s.io", 2), ("channel.k8s.io", 1)];
const COMMAND_WEBSOCKET: [(&str, u8, bool); 5] = [
    ("v5.channel.k8s.io", 5, false),
    ("v4.channel.k8s.io", 4, false),
    ("v4.base64.channel.k8s.io", 4, true),
    ("channel.k8s.io", 1, false),
    ("base64.channel.k8s.io", 1, true),
];
const FORWARD_SPDY: &str = "portforward.k8s.io";
const FORWARD_TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";

/// The purpose of a streaming request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Command,
    PortForward,
}

/// How the connection is framed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Framing {
    /// SPDY/3.1 streams.
    Spdy,
    /// WebSocket messages that start with a channel number.
    WebSocket {
        /// Messages are text, and what they carry is in base64.
        base64: bool,
    },
    /// SPDY in the messages of a WebSocket.
    Tunnel,
}

/// The outcome of a handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NegotiatedProtocol {
    pub(super) framing: Framing,
    /// The remote command protocol version; unused for port forwarding.
    pub(super) version: u8,
    /// Headers of the 101 response.
    pub(super) headers: HeaderMap,
}

/// Why no protocol could be negotiated.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub(super) enum HandshakeError {
    #[error("the request must be upgraded to SPDY/3.1 or a WebSocket")]
    NotUpgraded,
    #[error("unsupported stream protocols {0:?}")]
    Protocol(Vec<String>),
    #[error("missing or invalid WebSocket key or version")]
    WebSocket,
}

/// Selects one of the protocols that a client offers.
///
/// # Errors
/// [`HandshakeError`].
pub(super) fn negotiate(purpose: Purpose, headers: &HeaderMap) -> Result<NegotiatedProtocol, HandshakeError> {
    let upgrade = headers.get(UPGRADE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if upgrade.eq_ignore_ascii_case("websocket") {
        websocket(purpose, headers)
    } else if upgrade.eq_ignore_ascii_case("spdy/3.1") {
        spdy(purpose, headers)
    } else {
        Err(HandshakeError::NotUpgraded)
    }
}

fn spdy(purpose: Purpose, headers: &HeaderMap) -> Result<NegotiatedProtocol, HandshakeError> {
    let offered = header_values(headers, &STREAM_PROTOCOL);
    let is_offered = |name: &str| offered.iter().any(|offer| offer == name);
    let chosen = match purpose {
        // A client that offers no protocol gets version 1.
        Purpose::Command if offered.is_empty() => Some(("", 1)),
        Purpose::Command => COMMAND_SPDY.into_iter().find(|(name, _)| is_offered(name)),
        Purpose::PortForward => (offered.is_empty() || is_offered(FORWARD_SPDY)).then_some((FORWARD_SPDY, 0)),
    };
    let (name, version) = chosen.ok_or(HandshakeError::Protocol(offered))?;
    let mut response_headers = upgrade_headers(SPDY);
    if !name.is_empty() {
        response_headers.insert(STREAM_PROTOCOL, HeaderValue::from_static(name));
    }
    Ok(NegotiatedProtocol { framing: Framing::Spdy, version, headers: response_headers })
}

fn websocket(purpose: Purpose, headers: &HeaderMap) -> Result<NegotiatedProtocol, HandshakeError> {
    let key = headers.get(SEC_WEBSOCKET_KEY).ok_or(HandshakeError::WebSocket)?;
    if headers.get(SEC_WEBSOCKET_VERSION).is_none_or(|version| version != "13") {
        return Err(HandshakeError::WebSocket);
    }
    let offered = header_values(headers, &SEC_WEBSOCKET_PROTOCOL);
    let choice = |offer: &String| -> Option<(&'static str, u8, Framing)> {
        if purpose == Purpose::PortForward && offer == FORWARD_TUNNEL {
            return Some((FORWARD_TUNNEL, 0, Framing::Tunnel));
        }
        let found = COMMAND_WEBSOCKET.into_iter().find(|(name, ..)| name == offer);
        let (name, version, base64) =
            found.filter(|(_, version, _)| purpose == Purpose::Command || *version == 4)?;
        Some((name, version, Framing::WebSocket { base64 }))
    };
    let chosen = match offered.is_empty() {
        true => Some(("", 1, Framing::WebSocket { base64: false })),
        // The client's order of preference decides.
        false => offered.iter().find_map(choice),
    };
    let (name, version, framing) = chosen.ok_or(HandshakeError::Protocol(offered))?;
    let mut response_headers = upgrade_headers(WEBSOCKET);
    let accept = HeaderValue::try_from(derive_accept_key(key.as_bytes()));
    response_headers.insert(SEC_WEBSOCKET_ACCEPT, accept.map_err(|_| HandshakeError::WebSocket)?);
    if !name.is_empty() {
        response_headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(name));
    }
    Ok(NegotiatedProtocol { framing, version, headers: response_headers })
}

fn upgrade_headers(to: HeaderValue) -> HeaderMap {
    HeaderMap::from_iter([(CONNECTION, HeaderValue::from_static("Upgrade")), (UPGRADE, to)])
}

/// Collects the comma-separated values of all headers called `name`.
fn header_values(headers: &HeaderMap, name: &HeaderName) -> Vec<String> {
    let texts = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    let names = texts.flat_map(|text| text.split(',')).map(str::trim);
    names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(upgrade: &'static str, protocols: &'static str) -> HeaderMap {
        let mut headers = upgrade_headers(HeaderValue::from_static(upgrade));
        headers.insert(SEC_WEBSOCKET_KEY, HeaderValue::from_static("Y29yYWNsZS10ZXN0LWtleQ=="));
        headers.insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        for name in [STREAM_PROTOCOL, SEC_WEBSOCKET_PROTOCOL] {
            if !protocols.is_empty() {
                headers.insert(name, HeaderValue::from_static(protocols));
            }
        }
        headers
    }

    #[test]
    fn negotiates_highest_common_protocol() {
        use Framing::{Spdy, Tunnel, WebSocket};
        use Purpose::{Command, PortForward};
        let text = WebSocket { base64: true };
        let binary = WebSocket { base64: false };
        for (purpose, upgrade, protocols, expected) in [
            (Command, "SPDY/3.1", "channel.k8s.io, v3.channel.k8s.io,v4.channel.k8s.io", Some((Spdy, 4))),
            (Command, "SPDY/3.1", "", Some((Spdy, 1))),
            (Command, "SPDY/3.1", "v9.channel.k8s.io", None),
            (Command, "websocket", "v5.channel.k8s.io", Some((binary, 5))),
            (Command, "WebSocket", "v9.x, base64.channel.k8s.io", Some((text, 1))),
            (Command, "websocket", "", Some((binary, 1))),
            (Command, "websocket", FORWARD_TUNNEL, None),
            (PortForward, "SPDY/3.1", FORWARD_SPDY, Some((Spdy, 0))),
            (PortForward, "websocket", FORWARD_TUNNEL, Some((Tunnel, 0))),
            (PortForward, "websocket", "v4.channel.k8s.io", Some((binary, 4))),
            (PortForward, "websocket", "v5.channel.k8s.io", None),
            (Command, "h2c", "v4.channel.k8s.io", None),
        ] {
            let agreed = negotiate(purpose, &request(upgrade, protocols)).ok();
            let agreed = agreed.map(|agreed| (agreed.framing, agreed.version));
            assert_eq!(agreed, expected, "{purpose:?} {upgrade} {protocols}");
        }
    }

    #[test]
    fn computes_websocket_accept_key() {
        let agreed = negotiate(Purpose::Command, &request("websocket", "v4.channel.k8s.io")).unwrap();
        // Computed with Python's hashlib.
        assert_eq!(agreed.headers[SEC_WEBSOCKET_ACCEPT], "8hLjpag8npm+cX6nnsVKCUD9fr8=");
        assert_eq!(agreed.headers[SEC_WEBSOCKET_PROTOCOL], "v4.channel.k8s.io");
    }
}
