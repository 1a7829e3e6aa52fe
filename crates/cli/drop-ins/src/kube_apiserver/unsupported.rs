//! Settings that would change the API's behavior and are not implemented. envtest hides warnings, so a test could
//! pass without the behavior that it requested; these settings therefore fail at startup.

use anyhow::{Result, anyhow, ensure};
use coracle_hint::WithHint as _;

use crate::flags::{GivenFlags, IgnoredFlags};

/// Flags that are accepted only with a value from [`MATCHING_VALUES`].
pub(super) const FLAGS: IgnoredFlags = IgnoredFlags {
    switches: "aggregator-reject-forwarding-redirect allow-privileged disable-http2-serving
        emulation-forward-compatible enable-bootstrap-token-auth enable-garbage-collector
        enable-logs-handler encryption-provider-config-automatic-reload
        runtime-config-emulation-forward-compatible service-account-lookup",
    with_value: "admission-control admission-control-config-file api-audiences audit-log-format
        audit-webhook-config-file authorization-policy-file cors-allowed-origins
        default-not-ready-toleration-seconds default-unreachable-toleration-seconds
        egress-selector-config-file etcd-prefix kubernetes-service-node-port oidc-signing-algs
        proxy-client-cert-file proxy-client-key-file requestheader-allowed-names
        requestheader-client-ca-file requestheader-extra-headers-prefix requestheader-group-headers
        requestheader-uid-headers requestheader-username-headers service-account-jwks-uri
        service-account-max-token-expiration service-account-signing-endpoint
        strict-transport-security-directives tls-sni-cert-key",
};

/// The values that describe what Coracle does anyway. So does an empty value.
const MATCHING_VALUES: [(&str, &str); 17] = [
    ("aggregator-reject-forwarding-redirect", "true"),
    ("allow-privileged", "true"),
    ("audit-log-format", "json"),
    ("default-not-ready-toleration-seconds", "300"),
    ("default-unreachable-toleration-seconds", "300"),
    ("disable-http2-serving", "false"),
    ("emulation-forward-compatible", "false"),
    ("enable-bootstrap-token-auth", "true"),
    ("enable-garbage-collector", "true"),
    ("enable-logs-handler", "false"),
    ("encryption-provider-config-automatic-reload", "false"),
    ("etcd-prefix", "/registry"),
    ("kubernetes-service-node-port", "0"),
    ("oidc-signing-algs", "RS256"),
    ("runtime-config-emulation-forward-compatible", "false"),
    ("service-account-lookup", "true"),
    ("service-account-max-token-expiration", "0s"),
];

/// The unsupported settings of one command line.
#[derive(Debug, Default)]
pub(super) struct Unsupported(pub(super) Vec<String>);

impl Unsupported {
    /// Starts with those of [`FLAGS`] that would make a difference.
    pub(super) fn from_flags(given: &GivenFlags) -> Self {
        let matches = |name: &str, value: &str| {
            let is_same = |matching: &str| {
                value == matching || parse_bool(value).is_some_and(|value| value.to_string() == matching)
            };
            value.is_empty()
                || MATCHING_VALUES.iter().any(|(flag, matching)| *flag == name && is_same(matching))
        };
        let differing = given.iter().filter(|(name, value)| !matches(name, value));
        Self(differing.map(|(name, value)| format!("--{name}={value}")).collect())
    }

    /// Records one value of a flag.
    pub(super) fn add(&mut self, flag: &str, value: &str) {
        self.0.push(format!("--{flag}={value}"));
    }

    /// Fails if there are any, or only warns if they are allowed.
    pub(super) fn check(&self, is_allowed: bool) -> Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        let list = self.0.join(", ");
        ensure!(
            is_allowed,
            anyhow!("unsupported settings that would change the API's behavior: {list}").hint(
                "remove them, or ignore them with --allow-unsupported or CORACLE_ALLOW_UNSUPPORTED=true"
            )
        );
        tracing::warn!("ignoring settings that would change the API's behavior: {list}");
        Ok(())
    }
}

/// Parses a boolean as Go's `strconv.ParseBool` does.
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;

    #[test]
    fn accepts_only_values_that_change_nothing() {
        let rows = [
            ("--allow-privileged --service-account-lookup=1 --api-audiences= --etcd-prefix /registry", true),
            ("--allow-privileged=false --allow-privileged=true", true),
            ("--allow-privileged=false", false),
            ("--disable-http2-serving", false),
            ("--api-audiences a", false),
            ("--default-not-ready-toleration-seconds=1", false),
        ];
        for (line, is_accepted) in rows {
            let (rest, given) = FLAGS.remove(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
            let unsupported = Unsupported::from_flags(&given);
            assert_eq!(unsupported.check(false).is_ok(), is_accepted, "{line}");
            assert!(rest.is_empty() && unsupported.check(true).is_ok(), "{line}");
        }
    }
}
