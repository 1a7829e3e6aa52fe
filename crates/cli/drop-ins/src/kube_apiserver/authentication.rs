//! Translates `--oidc-*` and `--anonymous-auth` into an `AuthenticationConfiguration`.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde_json::{Value, json};

use super::read;

/// Flags that configure an OIDC issuer.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "OpenID Connect")]
pub(super) struct OidcFlags {
    /// URL of the OIDC issuer.
    #[arg(long = "oidc-issuer-url", value_name = "URL", requires = "client_id")]
    #[arg(conflicts_with = "authentication_config")]
    issuer_url: Option<String>,
    /// Client ID that tokens must have as their audience.
    #[arg(long = "oidc-client-id", value_name = "ID", requires = "issuer_url")]
    client_id: Option<String>,
    /// CA certificates (PEM) for verifying the OIDC issuer.
    #[arg(long = "oidc-ca-file", value_name = "FILE", requires = "issuer_url")]
    ca_file: Option<PathBuf>,
    /// Claim to use as the user name [default: sub].
    #[arg(long = "oidc-username-claim", value_name = "CLAIM", requires = "issuer_url")]
    username_claim: Option<String>,
    /// Prefix for user names; `-` disables it [default: `ISSUER#`, or none for the email claim].
    #[arg(long = "oidc-username-prefix", value_name = "TEXT", requires = "issuer_url")]
    username_prefix: Option<String>,
    /// Claim to use as the user's groups.
    #[arg(long = "oidc-groups-claim", value_name = "CLAIM", requires = "issuer_url")]
    groups_claim: Option<String>,
    /// Prefix for group names.
    #[arg(long = "oidc-groups-prefix", value_name = "TEXT", requires = "issuer_url")]
    groups_prefix: Option<String>,
    /// Claim and value that tokens must contain (repeatable).
    #[arg(long = "oidc-required-claim", value_name = "CLAIM=VALUE", requires = "issuer_url")]
    required_claims: Vec<String>,
}

/// Merges the flags into the text of `--authentication-config`, whose `anonymous` setting takes precedence.
/// Health endpoints stay open, since envtest polls them without credentials.
pub(super) fn configuration(
    configured: Option<&str>,
    oidc: &OidcFlags,
    allows_anonymous: bool,
) -> Result<String> {
    let mut configuration: Value = match configured {
        Some(text) => coracle_json::yaml::parse(text).context("invalid --authentication-config")?,
        None => json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration"}),
    };
    ensure!(configuration.is_object(), "invalid --authentication-config: expected a YAML mapping");
    if let Some(url) = &oidc.issuer_url {
        configuration["jwt"] = json!([oidc.authenticator(url)?]);
    }
    if !allows_anonymous && configuration["anonymous"].is_null() {
        let paths = ["/healthz", "/livez", "/readyz"].map(|path| json!({ "path": path }));
        configuration["anonymous"] = json!({"enabled": true, "conditions": paths});
    }
    Ok(configuration.to_string())
}

impl OidcFlags {
    fn authenticator(&self, url: &str) -> Result<Value> {
        let claim = self.username_claim.as_deref().unwrap_or("sub");
        let prefix = match self.username_prefix.as_deref().unwrap_or_default() {
            "" if claim != "email" => format!("{url}#"),
            "-" => String::new(),
            prefix => prefix.to_owned(),
        };
        let mut mappings = json!({"username": {"claim": claim, "prefix": prefix}});
        if let Some(claim) = &self.groups_claim {
            mappings["groups"] =
                json!({"claim": claim, "prefix": self.groups_prefix.as_deref().unwrap_or_default()});
        }
        let rule = |required: &String| {
            let (claim, value) =
                required.split_once('=').context("invalid --oidc-required-claim: expected CLAIM=VALUE")?;
            Ok(json!({"claim": claim, "requiredValue": value}))
        };
        let ca_pem = self.ca_file.as_deref().map(read).transpose()?.unwrap_or_default();
        Ok(json!({
            "issuer": {"url": url, "audiences": [self.client_id], "certificateAuthority": ca_pem},
            "claimMappings": mappings,
            "claimValidationRules": self.required_claims.iter().map(rule).collect::<Result<Vec<_>>>()?,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn username_prefix_matches_kube_apiserver() {
        let rows = [
            (None, None, "https://i#"),
            (Some("email"), None, ""),
            (Some("name"), Some("-"), ""),
            (Some("email"), Some("oidc:"), "oidc:"),
        ];
        for (claim, prefix, expected) in rows {
            let username_claim = claim.map(str::to_owned);
            let username_prefix = prefix.map(str::to_owned);
            let flags = OidcFlags { username_claim, username_prefix, ..OidcFlags::default() };
            assert_eq!(
                flags.authenticator("https://i").unwrap()["claimMappings"]["username"]["prefix"],
                expected
            );
        }
    }

    #[test]
    fn config_file_overrides_anonymous_auth_flag() {
        let anonymous = |file, allows| {
            let text = configuration(file, &OidcFlags::default(), allows).unwrap();
            serde_json::from_str::<Value>(&text).unwrap()["anonymous"].take()
        };
        assert_eq!(anonymous(None, true), Value::Null);
        assert_eq!(anonymous(Some("jwt: []"), false)["conditions"][0]["path"], "/healthz");
        assert_eq!(anonymous(Some("anonymous: {enabled: false}"), false), json!({"enabled": false}));
    }
}
