//! `coracle login`: verifies an access token, and saves it in a kubeconfig context.
//!
//! The token is sent only to a server that the system's CAs or the user's flags vouch for. Nothing is trusted on first use.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use coracle_bootstrap::discovery::pinned_ca;
use coracle_bootstrap::token::JoinToken;
use coracle_cli_support::kubeconfig::{Entries, path_to_update};
use coracle_client::api_message;
use coracle_hint::WithHint as _;
use serde_json::{Value, json};

use super::app::input;
use super::target::Target;
use crate::cli::ClusterLoginArgs;
use crate::terminal;

/// How long each request to the server may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const REVIEW_PATH: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
const TOKEN_HINT: &str = "ask an administrator for a new token from `coracle admin token create`";

pub(super) async fn run(arguments: ClusterLoginArgs) -> Result<()> {
    let path = path_to_update(arguments.kubeconfig.as_deref())?;
    let authority = arguments.url.authority().context("the URL has no host")?.as_str();
    let name = arguments.context.as_deref().unwrap_or(authority);

    let mut cluster = json!({"server": format!("https://{authority}")});
    if let Some(ca_pem) = trusted_ca(&arguments).await? {
        cluster["certificate-authority-data"] = STANDARD.encode(ca_pem).into();
    }
    let user = json!({"token": read_token(arguments.token.as_deref())?});

    let target = Target::unsaved(&Entries::new(name, &cluster, &user, "default"), name, &path)?;
    let user_name =
        verify(&target).await.map_err(|error| error.context(format!("failed to log in to {authority}")))?;
    let namespace =
        arguments.namespace.as_deref().or(service_account_namespace(&user_name)).unwrap_or("default");

    let entries = Entries::new(name, &cluster, &user, namespace);
    let name = if arguments.context.is_some() {
        entries.add_to(&path)?;
        name.to_owned()
    } else {
        // A token is shown only once, so a saved one is replaced only by a newer token of its user.
        let is_same_user = |saved: &Value| *saved == user || subject(saved).as_ref() == Some(&user_name);
        entries.add_alongside(&path, &format!("{namespace}@{authority}"), &is_same_user)?
    };
    println!("logged in to {authority} as {}", user_name.escape_debug());
    terminal::note(format!(
        "switched to context {name:?} with namespace {namespace:?} in {}",
        path.display()
    ));
    Ok(())
}

/// The CA to trust instead of the system's, if the user has chosen one.
async fn trusted_ca(arguments: &ClusterLoginArgs) -> Result<Option<String>> {
    if let Some(file) = &arguments.certificate_authority {
        let pem =
            coracle_util::text::read(file).with_context(|| format!("failed to read {}", file.display()))?;
        return Ok(Some(pem));
    }
    let Some(hash) = &arguments.ca_cert_hash else { return Ok(None) };

    let url = &arguments.url;
    let host = url.host().context("the URL has no host")?;
    let fetched = pinned_ca(host, url.port_u16().unwrap_or(443), *hash.as_bytes(), "--ca-cert-hash");
    let fetched = tokio::time::timeout(REQUEST_TIMEOUT, fetched).await.context("request timed out").flatten();
    fetched.map(Some).with_context(|| format!("failed to get the cluster CA from {url}"))
}

fn read_token(flag: Option<&str>) -> Result<String> {
    let text = match flag {
        Some(token) => token.to_owned(),
        None => input::secret("the access token")?,
    };
    let token = text.trim();
    ensure!(
        !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()),
        anyhow!("invalid access token: expected one line without spaces").hint(TOKEN_HINT)
    );
    ensure!(
        token.parse::<JoinToken>().is_err(),
        anyhow!("a join token cannot be used to log in").hint(TOKEN_HINT)
    );
    Ok(token.to_owned())
}

/// Returns the name of the token's user.
async fn verify(target: &Target) -> Result<String> {
    let client = target.unchecked_client("login").await?;
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let request = http::Request::post(REVIEW_PATH).header(http::header::CONTENT_TYPE, "application/json");
    let response = client.request::<Value>(request.body(review.to_string().into_bytes())?);
    let review = match tokio::time::timeout(REQUEST_TIMEOUT, response).await.context("request timed out")? {
        Ok(review) => review,
        Err(kube::Error::Api(status)) if status.code == 401 => {
            bail!(anyhow!("the token is invalid, expired or revoked").hint(TOKEN_HINT))
        }
        Err(error @ kube::Error::Api(_)) => bail!(api_message(&error)),
        Err(error) => bail!(anyhow!(api_message(&error)).hint([
            "if the cluster has a domain, check the server's log for problems with DNS or the certificate",
            "otherwise, pass the port and the --ca-cert-hash that the server prints when it starts",
            "on the server's machine, you can pass --certificate-authority with pki/ca.crt of its data directory",
        ])),
    };

    // This also saves the list of servers.
    target.check("login").await?;
    let name = review["status"]["userInfo"]["username"].as_str();
    Ok(name.context("the server did not report a user name")?.to_owned())
}

/// The user that the token in a kubeconfig's `user` field names, if it is a JWT.
fn subject(user: &Value) -> Option<String> {
    let payload = user["token"].as_str()?.split('.').nth(1)?;
    let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).ok()?).ok()?;
    claims["sub"].as_str().map(str::to_owned)
}

fn service_account_namespace(user_name: &str) -> Option<&str> {
    let (namespace, _) = user_name.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    Some(namespace)
}
