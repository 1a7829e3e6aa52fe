//! TLS bootstrapping for agents: authenticate with a join token, request a node client certificate, then use
//! that to request a serving certificate.
//!
//! The requests are `CertificateSigningRequest`s, so any Kubernetes API server with the standard signers
//! works. Without auto-approval, use `kubectl certificate approve`.
//!
//! Coracle binds the certificates to the Node. While it exists, an agent can renew an expired certificate
//! with its key ([`crate::expired_certs`]); once it is deleted, the agent needs a new token.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use coracle_client::{Api, ApiServers, ObjectKey, api_message, await_condition, remote_with_tls, user_agent};
use coracle_hint::WithHint as _;
use coracle_pki::nodes::serving_name;
use coracle_pki::{CertRequest, Credential, Pki, TrustBundle, Usage, integrity, tls};
use coracle_util::datadir::create_private_dir;
use coracle_util::durable;
use futures::future::BoxFuture;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::PostParams;

use crate::discovery::discover_ca;
use crate::kubeconfig::CurrentContext;
use crate::token::JoinToken;
use crate::{expired_certs, repair, server_list};

/// Timeout for a single request to a server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for each step of checking whether a node started with a new token has to rejoin.
const REJOIN_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The file holding the ID of the token that the node joined with.
const TOKEN_ID_FILE: &str = "token-id";
/// Delay before restarting a failed CSR watch.
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long to wait for a CSR to be approved and signed.
const SIGNING_TIMEOUT: Duration = Duration::from_secs(60);

/// An agent's cluster credentials and known servers, as stored in its directory.
#[derive(Clone, Debug)]
pub struct NodeCredentials {
    node_name: String,
    dir: PathBuf,
    /// The cluster's servers.
    pub servers: ApiServers,
    pub(crate) trust: Arc<TrustBundle>,
    pub(crate) client: Credential,
    pub(crate) serving: Credential,
    /// Whether the node joined with a token, as opposed to using a kubeconfig.
    pub is_joined: bool,
    /// Whether the node joined in this run, so that its other files may be from another cluster.
    pub(crate) is_new: bool,
}

/// Why a certificate is renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RenewalReason {
    /// It is due, or the user requested it.
    Routine,
    /// The cluster has a new CA, and still trusts the old one.
    CaRotated,
    /// The cluster no longer trusts the CA of the client certificate.
    CaRetired,
    /// The cluster no longer has the Node that the client certificate is bound to.
    NodeLost,
}

/// A server's response to a renewal by key, or the failure to get one.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct RenewalError {
    message: String,
    /// Whether the renewal waits for an administrator's approval.
    pub(crate) is_pending: bool,
}

impl From<kube::Error> for RenewalError {
    fn from(error: kube::Error) -> Self {
        let is_pending = matches!(&error, kube::Error::Api(status) if status.code == 403);
        Self { message: api_message(&error), is_pending }
    }
}

/// Why a node that has joined before must join again.
enum Rejoin {
    /// The cluster rejects its certificate, usually because its Node was deleted.
    Rejected,
    /// The cluster has a CA that the node does not know.
    UnknownCa,
}

impl NodeCredentials {
    /// Loads the credentials saved in `dir`; `None` if the node has not joined. The servers at `urls` are
    /// tried before the saved ones.
    ///
    /// # Errors
    /// If a file cannot be read, or one of `urls` is not a valid server URL.
    pub fn load(dir: &Path, node_name: &str, urls: &[String]) -> Result<Option<Self>> {
        if let Err(error) = ["client", "serving"].into_iter().try_for_each(|name| finish_saving(dir, name)) {
            tracing::warn!(error = format!("{error:#}"), "failed to save a renewed certificate");
        }
        let Some(saved) = repair::load(dir)? else { return Ok(None) };
        let pair = |name: &str| Credential {
            cert_pem: saved.text(&format!("{name}.crt")).to_owned(),
            key_pem: saved.text(&format!("{name}.key")).to_owned(),
        };

        let mut urls = urls.to_vec();
        urls.push(saved.text("server").trim().to_owned());
        Ok(Some(Self {
            node_name: node_name.to_owned(),
            dir: dir.to_owned(),
            servers: server_list::load(dir, &urls)?,
            trust: TrustBundle::new(saved.text("ca.crt"))?,
            client: pair("client"),
            serving: pair("serving"),
            is_joined: true,
            is_new: false,
        }))
    }

    /// Whether a node has used `dir` for its credentials, even if some files have been lost since.
    ///
    /// # Errors
    /// If the directory cannot be searched.
    pub fn exist_in(dir: &Path) -> std::io::Result<bool> {
        for file in ["server", repair::COPY_FILE, server_list::FILE] {
            match dir.join(file).try_exists() {
                Ok(false) => {}
                Err(error) if error.kind() == std::io::ErrorKind::NotADirectory => {}
                found => return found,
            }
        }
        Ok(false)
    }

    /// Decides whether to rejoin with `token`: it differs from the last token used, and this node's credentials
    /// do not work. `None` if no server responds.
    async fn rejoin_reason(&self, token: &str) -> Result<Option<Rejoin>> {
        let token: JoinToken = token.parse()?;
        if read_to_string(self.dir.join(TOKEN_ID_FILE)).is_ok_and(|last| last == token.id) {
            return Ok(None);
        }
        let probe = async {
            anyhow::Ok(match is_outside_validity(&self.client, &self.trust) {
                true => self.renew_expired(&self.client).await?.err(),
                false => self.api_client(Some(&self.client))?.apiserver_version().await.err(),
            })
        };
        match tokio::time::timeout(REJOIN_CHECK_TIMEOUT, probe).await.ok().transpose()? {
            Some(None) => return Ok(None),
            Some(Some(kube::Error::Api(status))) => {
                return Ok(matches!(status.code, 401 | 403).then_some(Rejoin::Rejected));
            }
            // The saved servers may all be lost, while a new one has another CA.
            Some(Some(_)) | None => {}
        }
        let pinned = tokio::time::timeout(REJOIN_CHECK_TIMEOUT, discover_ca(&self.servers, &token)).await;
        let Ok(Ok((_, ca_pem))) = pinned else { return Ok(None) };
        Ok((!integrity::is_signed_by(&self.client.cert_pem, &ca_pem)).then_some(Rejoin::UnknownCa))
    }

    /// A client that connects directly, and is anonymous without `credential`.
    pub(crate) fn api_client(&self, credential: Option<&Credential>) -> Result<kube::Client> {
        let tls = self.trust.client(credential.map(tls::Identity::new).transpose()?.as_ref())?;
        Ok(remote_with_tls(&self.servers, tls, None, &user_agent("renewal"))?)
    }

    /// Requests a new certificate for the key of an expired one. The inner result is the server's response.
    async fn renew_expired(&self, expired: &Credential) -> Result<Result<Credential, kube::Error>> {
        let request = client_request(&self.node_name).to_pkcs10_with(&expired.key_pem)?;
        let anonymous = self.api_client(None)?;
        let response = expired_certs::request_certificate(&anonymous, &expired.cert_pem, request).await;
        Ok(response.map(|cert_pem| Credential { cert_pem, key_pem: expired.key_pem.clone() }))
    }

    /// Renews the client or serving certificate. `presented` is the current client credential.
    pub(crate) async fn renew_certificate(
        &self,
        usage: Usage,
        presented: &Credential,
        reason: RenewalReason,
    ) -> Result<Credential> {
        let is_client = usage == Usage::Client;
        let is_rejected = matches!(reason, RenewalReason::CaRetired | RenewalReason::NodeLost)
            || is_outside_validity(presented, &self.trust);
        let renewed = if is_client && is_rejected {
            let response = tokio::time::timeout(REQUEST_TIMEOUT, self.renew_expired(presented)).await;
            response.context("timed out waiting for a server to respond")??.map_err(RenewalError::from)?
        } else {
            let client = self.api_client(Some(presented))?;
            // A backup from before a CA rotation then still has the fingerprint that lets this node rejoin.
            // A key that cannot be saved would be lost at the next start, although the Node records it.
            let keeps_key =
                reason != RenewalReason::Routine || !coracle_util::disk_fault::is_writable(&self.dir);
            let key_pem = keeps_key.then_some(presented.key_pem.as_str());
            match is_client {
                true => submit_csr(&client, &client_request(&self.node_name), key_pem).await?,
                false => submit_csr(&client, &serving_request(&self.node_name), None).await?,
            }
        };
        Ok(renewed)
    }

    /// Saves a renewed client or serving certificate.
    pub(crate) fn save_certificate(&self, usage: Usage, renewed: &Credential) -> Result<()> {
        save_pair(&self.dir, if usage == Usage::Client { "client" } else { "serving" }, renewed)?;
        repair::update_copy(&self.dir)
    }

    /// Joins the cluster of the servers at `urls` and saves the credentials in `dir`. With the node's previous
    /// `key_pem`, it can reclaim its existing Node.
    ///
    /// # Errors
    /// If no server responds with the CA that the token pins, or the node is rejected.
    async fn join(
        dir: &Path,
        node_name: &str,
        urls: &[String],
        token: &str,
        key_pem: Option<&str>,
    ) -> Result<Self> {
        let token: JoinToken = token.parse()?;
        let servers = ApiServers::new(urls)?;
        let (server, ca_pem) = discover_ca(&servers, &token).await?;
        let trust = TrustBundle::new(&ca_pem)?;
        let bootstrap_client =
            remote_with_tls(&servers, trust.client(None)?, Some(token.bearer()), &user_agent("join"))?;
        let client = submit_csr(&bootstrap_client, &client_request(node_name), key_pem).await;
        let client = client.map_err(join_error)?;
        let tls = trust.client(Some(&tls::Identity::new(&client)?))?;
        let node_client = remote_with_tls(&servers, tls, None, &user_agent("join"))?;
        let serving = submit_csr(&node_client, &serving_request(node_name), None).await?;
        let joined = Self {
            node_name: node_name.to_owned(),
            dir: dir.to_owned(),
            servers,
            trust,
            client,
            serving,
            is_joined: true,
            is_new: true,
        };
        joined.save()?;
        durable::write(&dir.join(TOKEN_ID_FILE), &token.id)
            .with_context(|| format!("failed to write to {}", dir.display()))?;
        let path = dir.join("server");
        // Written last: this file marks the join as complete.
        durable::write(&path, &server).with_context(|| format!("failed to write to {}", path.display()))?;
        repair::update_copy(dir)?;
        Ok(joined)
    }

    /// Reads the credentials from a node's kubeconfig, whose certificate is used both as a client and for
    /// serving. Once it has expired, the certificates that were renewed into `dir` replace it. The servers at `urls`
    /// are tried before the kubeconfig's.
    ///
    /// # Errors
    /// If the kubeconfig cannot be read or has no client certificate, or a URL is invalid.
    pub fn from_kubeconfig(path: &Path, dir: &Path, node_name: &str, urls: &[String]) -> Result<Self> {
        let context = CurrentContext::read(path)?;
        let client = context
            .credential()?
            .with_context(|| format!("kubeconfig {} has no client certificate", path.display()))?;
        let trust = TrustBundle::new(&context.ca_pem()?)?;
        let current = |name: &str| match is_outside_validity(&client, &trust)
            && dir.join(format!("{name}.crt")).exists()
        {
            true => finish_saving(dir, name).and_then(|()| read_pair(dir, name)),
            false => Ok(client.clone()),
        };
        let client = current("client")?;
        let serving = current("serving")?;
        let urls = [urls, &[context.server]].concat();
        let servers = server_list::load(dir, &urls).with_context(|| path.display().to_string())?;
        Ok(Self {
            node_name: node_name.to_owned(),
            dir: dir.to_owned(),
            servers,
            trust,
            client,
            serving,
            is_joined: false,
            is_new: false,
        })
    }

    /// Loads the credentials saved in `dir`. Joins with `token` if there are none, or if the token is new and
    /// the cluster rejects them. Returns `None` if the node has not joined and `token` or `urls` is missing.
    ///
    /// # Errors
    /// If the saved credentials cannot be read, or joining fails.
    pub fn load_or_join<'a>(
        dir: &'a Path,
        node_name: &'a str,
        urls: &'a [String],
        token: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Option<Self>>> {
        Box::pin(Self::load_or_join_inner(dir, node_name, urls, token))
    }

    async fn load_or_join_inner(
        dir: &Path,
        node_name: &str,
        urls: &[String],
        token: Option<&str>,
    ) -> Result<Option<Self>> {
        match (Self::load(dir, node_name, urls)?, token) {
            (Some(saved), Some(token)) => {
                let key_pem = match saved.rejoin_reason(token).await? {
                    None => return Ok(Some(saved)),
                    // The key may have been revoked for a reason.
                    Some(Rejoin::Rejected) => None,
                    Some(Rejoin::UnknownCa) => Some(saved.client.key_pem.as_str()),
                };
                Self::join(dir, node_name, &saved.servers.urls(), token, key_pem).await.map(Some)
            }
            (None, Some(token)) if !urls.is_empty() => {
                Self::join(dir, node_name, urls, token, None).await.map(Some)
            }
            (saved, _) => Ok(saved),
        }
    }

    /// The name of the node that the credentials identify.
    #[must_use]
    pub fn node_name(&self) -> &str {
        &self.node_name
    }

    /// The directory in which the credentials are saved.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    fn save(&self) -> Result<()> {
        create_private_dir(&self.dir)?;
        durable::write(&self.dir.join("ca.crt"), self.trust.pem())
            .with_context(|| self.dir.display().to_string())?;
        save_pair(&self.dir, "client", &self.client)?;
        save_pair(&self.dir, "serving", &self.serving)
    }

    pub(crate) fn save_ca_bundle(&self, pem: &str) -> Result<()> {
        let path = self.dir.join("ca.crt");
        durable::write(&path, pem).with_context(|| format!("failed to write {}", path.display()))?;
        repair::update_copy(&self.dir)
    }

    /// Renews and saves both certificates now.
    ///
    /// # Errors
    /// If the server does not sign them.
    pub fn renew(self) -> BoxFuture<'static, Result<()>> {
        Box::pin(self.renew_inner())
    }

    async fn renew_inner(self) -> Result<()> {
        let client = self.renew_certificate(Usage::Client, &self.client, RenewalReason::Routine).await?;
        self.save_certificate(Usage::Client, &client)?;
        let serving = self.renew_certificate(Usage::Server, &client, RenewalReason::Routine).await?;
        self.save_certificate(Usage::Server, &serving)
    }
}

/// Issues a node's certificate, used both as a client and to serve its API and tunnels.
///
/// # Errors
/// If signing fails.
pub fn node_credential(pki: &Pki, node_name: &str) -> Result<Credential> {
    Ok(pki.issue(&CertRequest { usage: Usage::Both, ..serving_request(node_name) })?)
}

/// Whether a certificate has expired, or is not valid yet because it was issued while a clock was ahead.
fn is_outside_validity(credential: &Credential, trust: &TrustBundle) -> bool {
    let now = trust.clock().now_s();
    tls::validity(&credential.cert_pem)
        .is_ok_and(|(not_before, not_after)| !(not_before..not_after).contains(&now))
}

fn read_pair(dir: &Path, name: &str) -> Result<Credential> {
    Ok(Credential {
        cert_pem: read(dir, &format!("{name}.crt"))?,
        key_pem: read(dir, &format!("{name}.key"))?,
    })
}

fn read(dir: &Path, file: &str) -> Result<String> {
    let path = dir.join(file);
    read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))
}

/// Replaces `<name>.key` and `<name>.crt`. Both are first written to `<name>.next`, since a power loss
/// between the two writes would leave a mismatched pair that needs manual repair.
fn save_pair(dir: &Path, name: &str, credential: &Credential) -> Result<()> {
    create_private_dir(dir)?;
    let next = dir.join(format!("{name}.next"));
    let both = serde_json::to_string(&[&credential.key_pem, &credential.cert_pem])?;
    durable::write(&next, &both).with_context(|| format!("failed to write to {}", next.display()))?;
    finish_saving(dir, name)
}

/// Completes a pending [`save_pair`], if any.
fn finish_saving(dir: &Path, name: &str) -> Result<()> {
    let next = dir.join(format!("{name}.next"));
    let Ok(both) = read_to_string(&next) else { return Ok(()) };
    let finish = || -> Result<()> {
        // If this file is corrupt, the previous pair or its copy is still there.
        if let Ok([key_pem, cert_pem]) = serde_json::from_str::<[String; 2]>(&both) {
            durable::write(&dir.join(format!("{name}.key")), key_pem)?;
            durable::write(&dir.join(format!("{name}.crt")), cert_pem)?;
        }
        Ok(durable::remove_file(&next)?)
    };
    finish().with_context(|| next.display().to_string())
}

const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";

fn client_request(node_name: &str) -> CertRequest {
    CertRequest::client(&format!("system:node:{node_name}"), Some("system:nodes"))
}

fn serving_request(node_name: &str) -> CertRequest {
    CertRequest { sans: vec![serving_name(node_name)], usage: Usage::Server, ..client_request(node_name) }
}

/// Submits a CSR for `key_pem`, or for a new key, and waits until it is signed.
async fn submit_csr(
    client: &kube::Client,
    request: &CertRequest,
    key_pem: Option<&str>,
) -> Result<Credential> {
    let (signer, usage) = match request.usage {
        Usage::Server => (SERVING_SIGNER, "server auth"),
        Usage::Client | Usage::Both => (CLIENT_SIGNER, "client auth"),
    };
    let (pkcs10, key_pem) = match key_pem {
        Some(key_pem) => (request.to_pkcs10_with(key_pem)?, key_pem.to_owned()),
        None => request.to_pkcs10()?,
    };
    let csr = CertificateSigningRequest {
        metadata: ObjectMeta { generate_name: Some("node-csr-".to_owned()), ..ObjectMeta::default() },
        spec: CertificateSigningRequestSpec {
            request: ByteString(pkcs10.into_bytes()),
            signer_name: signer.to_owned(),
            usages: Some(vec!["digital signature".to_owned(), usage.to_owned()]),
            ..CertificateSigningRequestSpec::default()
        },
        status: None,
    };
    let requests: Api<CertificateSigningRequest> = Api::all(client.clone());
    let params = PostParams::default();
    let csr = tokio::time::timeout(REQUEST_TIMEOUT, requests.create(&params, &csr)).await;
    let csr = csr.context("timed out waiting for a server to respond")?.map_err(|error| match error {
        // The token is not at fault, so this replaces the hint to create another.
        kube::Error::Api(ref status) if status.code == 503 => anyhow::Error::msg(api_message(&error))
            .hint("try again when a majority of the servers is running"),
        // Keep only the human-readable message.
        kube::Error::Api(_) => anyhow::Error::msg(api_message(&error)),
        other => other.into(),
    });
    let name = csr.context("failed to create certificate signing request")?.metadata.name.unwrap_or_default();
    let is_decided = |request: Option<&CertificateSigningRequest>| {
        let Some(request) = request else { return true };
        let Some(status) = &request.status else { return false };
        let is_rejected = |kind: &str| matches!(kind, "Denied" | "Failed");
        status.certificate.is_some() || status.conditions.iter().flatten().any(|one| is_rejected(&one.type_))
    };
    let waiting = async {
        loop {
            match await_condition(client.clone(), ObjectKey::new("", &name), is_decided).await {
                Ok(request) => return request,
                // The CSR still exists and may already be signed, so do not abandon it over a flaky link.
                Err(error) => {
                    tracing::warn!(%error, "failed to watch certificate signing request {name}; retrying")
                }
            }
            tokio::time::sleep(WATCH_RETRY_DELAY).await;
        }
    };
    let decided = tokio::time::timeout(SIGNING_TIMEOUT, waiting).await;
    let decided = decided.map_err(|_| not_approved(&name))?;
    let status =
        decided.and_then(|request| request.status).context("certificate signing request was deleted")?;
    let reason = status.conditions.iter().flatten().filter_map(|one| one.message.clone()).next_back();
    let Some(certificate) = status.certificate else {
        bail!("certificate signing request {name} was rejected: {}", reason.unwrap_or_default())
    };
    Ok(Credential { cert_pem: String::from_utf8(certificate.0)?, key_pem })
}

fn not_approved(request: &str) -> anyhow::Error {
    anyhow!("certificate signing request {request} is not approved").hint([
        "if another machine has the same node name, choose a different one with --node-name".to_owned(),
        format!(
            "if this machine replaces a node, delete the old Node or run `kubectl certificate approve {request}`, \
             then restart the agent"
        ),
    ])
}

/// Suggests a new token, unless the error has a more specific remedy.
fn join_error(error: anyhow::Error) -> anyhow::Error {
    let error = error.context("failed to join the cluster");
    if coracle_hint::hints(error.as_ref()).is_empty() {
        error.hint(crate::token::NODE_TOKEN_HINT)
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use coracle_metrics::Exposition;
    use coracle_pki::Pki;

    use super::*;
    use crate::live_credentials::LiveCredentials;
    use crate::renewal::CertRenewer;

    #[test]
    fn duplicate_node_name_is_not_blamed_on_the_token() {
        let hints = |error| coracle_hint::hints(join_error(error).as_ref()).join("\n");
        let duplicate = hints(not_approved("node-csr-a"));
        assert!(duplicate.contains("--node-name") && !duplicate.contains("token"), "{duplicate}");
        assert!(hints(anyhow!("Unauthorized")).contains("coracle join-token create --device"));
    }

    #[tokio::test]
    async fn failed_renewals_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::load_or_create(None).unwrap();
        let credential = pki.issue(&client_request("a")).unwrap();
        let saved = NodeCredentials {
            node_name: "a".to_owned(),
            dir: dir.path().to_owned(),
            servers: ApiServers::new(&["https://127.0.0.1:1"]).unwrap(),
            trust: TrustBundle::new(pki.ca_pem()).unwrap(),
            client: credential.clone(),
            serving: credential,
            is_joined: true,
            is_new: false,
        };
        let live = LiveCredentials::new(&saved, &mut CertRenewer::default()).unwrap();
        live.renew_unless_issued_by("another CA").await.unwrap_err();
        let text = Exposition::of(&live.metrics()).encode();
        assert!(text.contains("\nkubelet_certificate_manager_client_expiration_renew_errors 1\n"), "{text}");
        assert!(text.contains("\nkubelet_server_expiration_renew_errors 0\n"), "{text}");
    }
}
