//! The ACME issuer. One Secret holds the account key and the [`Ledger`] of orders. It is updated with a
//! resourceVersion precondition before each order, so a deposed leader cannot order.

use std::net::SocketAddr;
use std::time::Duration;

use coracle_acme::certificate::SigningRequest;
use coracle_acme::{Account, Challenge, ChallengeType, Transport};
use coracle_client::driver::Executor;
use coracle_client::{Api, Informers, api_message, error_chain};
use coracle_objects::action::Plan;
use coracle_objects::gateway::NAMESPACE;
use coracle_objects::gateway::nodes::GatewayNode;
use coracle_routing::gateway::{challenges, copies};
use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Namespace, Node, Secret};
use kube::api::{DeleteParams, ListParams, PostParams};

use super::Delay;
use super::domain::{API_NAMESPACE, Domain};
use crate::issuer::plan::{Issued, Ledger, Request, account_secret_name};

/// Namespace of the account's Secret: not [`NAMESPACE`], which every node may read.
const ACCOUNT_NAMESPACE: &str = "kube-system";
const ACCOUNT_KEY: &str = "tls.key";
const LEDGER: &str = "orders.json";
/// How long to wait for gateways to serve a challenge. Validation is then requested anyway: the CA may reach
/// a node that a server cannot.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Poll interval during that wait.
const PROPAGATION_POLL: Duration = Duration::from_millis(100);
/// How long servers get to see the API host's challenge, which cannot be checked without its public address.
const SERVER_PROPAGATION: Duration = Duration::from_secs(1);

/// The ACME server that certificates are ordered from.
#[derive(Debug, Clone)]
pub struct AcmeConfig {
    /// The URL of its directory.
    pub directory: String,
    /// The account's contact address.
    pub email: Option<String>,
    /// Extra CA certificates (PEM) trusted for the server and the webhook, besides the system's.
    pub ca_pem: String,
    /// URL of the webhook that sets TXT records, which wildcards need.
    pub dns_webhook: Option<String>,
    /// The cluster's domain, below which the API host and applications get certificates automatically.
    pub domain: Option<Domain>,
}

impl AcmeConfig {
    /// The host of the API and the console, if the cluster has a domain.
    #[must_use]
    pub fn api_host(&self) -> Option<String> {
        self.domain.as_ref().map(Domain::api_host)
    }
}

pub(super) struct AcmeIssuer {
    pub(super) config: AcmeConfig,
    pub(super) client: kube::Client,
    pub(super) informers: Informers,
    pub(super) executor: Executor,
}

/// A failed order.
#[derive(Debug, thiserror::Error)]
enum OrderError {
    #[error(transparent)]
    Acme(#[from] coracle_acme::Error),
    #[error("failed to publish the ACME challenge: {0}")]
    Publish(String),
    #[error("failed to call the DNS webhook")]
    Webhook(#[source] coracle_acme::Error),
}

impl AcmeIssuer {
    /// Places one order, if the ledger allows it.
    pub(super) async fn issue(&self, request: &Request, is_renewal: bool) -> Result<Issued, Delay> {
        if request.is_for_api_host() {
            self.check_api_host(request).await.map_err(Delay::failed)?;
        }
        let mut account = self.load_account().await.map_err(Delay::failed)?;
        let field =
            |key| account.data.as_ref().and_then(|data| data.get(key)).map(|value| value.0.as_slice());
        let key_pem = String::from_utf8_lossy(field(ACCOUNT_KEY).unwrap_or_default()).into_owned();
        let ledger = serde_json::from_slice(field(LEDGER).unwrap_or(b"[]"));
        let mut ledger: Ledger =
            ledger.map_err(|error| Delay::failed(format!("failed to parse {LEDGER}: {error}")))?;
        if let Some(hold) = ledger.delay(&request.namespace, &request.hosts, is_renewal, Timestamp::now()) {
            let message =
                format!("too many {}; the next ACME order is delayed until {}", hold.cause, hold.until);
            return Err(Delay { reason: "OrderDelayed", message, until: Some(hold.until) });
        }
        let failures = ledger.record_order(&request.namespace, &request.hosts, is_renewal, Timestamp::now());
        self.save(&mut account, &ledger).await.map_err(Delay::failed)?;

        let outcome = self.order(&key_pem, request, failures).await;
        match &outcome {
            Ok(_) => ledger.record_success(Timestamp::now()),
            Err(OrderError::Acme(coracle_acme::Error::Refused { retry_after: Some(delay), .. })) => {
                ledger.record_failure(delay.as_secs(), Timestamp::now());
            }
            Err(_) => ledger.record_failure(0, Timestamp::now()),
        }
        if let Err(error) = self.save(&mut account, &ledger).await {
            tracing::warn!(%error, "failed to record ACME order result");
        }
        // The ledger imposes the real back-off on the next attempt.
        outcome.map_err(|error| Delay::failed(error_chain(&error)))
    }

    /// Fails if an order would, so that the backoff does not grow while the administrator is setting up DNS.
    async fn check_api_host(&self, request: &Request) -> Result<(), String> {
        for host in &request.hosts {
            let resolved = tokio::net::lookup_host((host.as_str(), 0)).await;
            resolved.map(drop).map_err(|_| format!("{host} has no DNS record yet"))?;
        }

        let nodes = self.informers.get::<Node>();
        let is_open = |node: GatewayNode| node.ports.node.get(&443).is_some_and(Option::is_some);
        let opened = async {
            while !nodes.list().iter().filter_map(|node| GatewayNode::of(node)).any(is_open) {
                tokio::time::sleep(PROPAGATION_POLL).await;
            }
        };
        let opened = tokio::time::timeout(PROPAGATION_TIMEOUT, opened).await;
        opened.map_err(|_| "no gateway has opened its HTTPS port yet".to_owned())
    }

    /// Loads the account's Secret, creating it for the first order.
    async fn load_account(&self) -> Result<Secret, String> {
        let name = account_secret_name(&self.config.directory);
        let accounts = Api::<Secret>::namespaced(self.client.clone(), ACCOUNT_NAMESPACE);
        if let Some(account) = accounts.get_opt(&name).await.map_err(|error| api_message(&error))? {
            return Ok(account);
        }
        let key = ByteString(Account::generate_key().map_err(|error| error_chain(&error))?.into_bytes());
        let mut account = Secret { data: Some([(ACCOUNT_KEY.to_owned(), key)].into()), ..Secret::default() };
        account.metadata.name = Some(name);
        accounts.create(&PostParams::default(), &account).await.map_err(|error| api_message(&error))
    }

    async fn save(&self, account: &mut Secret, ledger: &Ledger) -> Result<(), String> {
        account.data.get_or_insert_default().insert(LEDGER.to_owned(), ByteString(ledger.to_json()));
        let accounts = Api::<Secret>::namespaced(self.client.clone(), ACCOUNT_NAMESPACE);
        let saved = accounts
            .replace(&account_secret_name(&self.config.directory), &PostParams::default(), account)
            .await;
        *account = saved.map_err(|error| api_message(&error))?;
        Ok(())
    }

    /// Runs one order. Failures alternate the challenge type, as only one of ports 80 and 443 may be
    /// reachable.
    async fn order(&self, key_pem: &str, request: &Request, failures: u32) -> Result<Issued, OrderError> {
        let AcmeConfig { directory, email, ca_pem, .. } = &self.config;
        let transport = Transport::new(ca_pem)?;
        let hosts = request.hosts.iter().cloned().collect::<Vec<_>>();
        let signing_request = SigningRequest::new(&hosts)?;
        let account =
            Account::find_or_register(transport.clone(), directory, key_pem, email.as_deref()).await?;
        let mut order = account.order(&hosts).await?;
        let mut preferred = [ChallengeType::Http01, ChallengeType::TlsAlpn01];
        preferred.rotate_left(failures as usize % 2);
        let is_for_servers = request.is_for_api_host();
        // Gateways terminate plain HTTP, but pass TLS for the API host to the servers.
        let types = if is_for_servers { &[ChallengeType::TlsAlpn01] } else { &preferred[..] };
        let challenges = order.challenges(types).await?;
        let validated = async {
            self.present(&transport, &challenges, is_for_servers).await?;
            Ok::<_, OrderError>(order.validate(&challenges).await?)
        };
        let validated = validated.await;
        self.clean_up(&transport, &challenges).await;
        validated?;
        let chain_pem = order.finalize(&signing_request).await?;
        Ok(Issued { chain_pem, key_pem: signing_request.key_pem })
    }

    async fn present(
        &self,
        transport: &Transport,
        challenges: &[Challenge],
        is_for_servers: bool,
    ) -> Result<(), OrderError> {
        self.delete_challenges().await.map_err(|error| OrderError::Publish(api_message(&error)))?;
        let mut plan = Plan::default();
        copies::prepare_namespace(
            self.informers.get::<Namespace>().get(None, NAMESPACE).as_deref(),
            &mut plan,
        );
        let mut last = None;
        for challenge in challenges {
            if let (ChallengeType::Dns01, Some(webhook)) = (&challenge.type_, &self.config.dns_webhook) {
                challenge
                    .call_dns_webhook(transport, webhook, "present")
                    .await
                    .map_err(OrderError::Webhook)?;
            } else {
                let alpn = challenge.alpn_certificate()?;
                plan.write(challenges::publish(
                    if is_for_servers { API_NAMESPACE } else { NAMESPACE },
                    &challenge.host,
                    challenge.key_authorization.as_str(),
                    &alpn.cert_pem,
                    &alpn.key_pem,
                ));
                last = Some(challenge);
            }
        }
        let Some(last) = last else { return Ok(()) };
        if let Some(failure) = self.executor.apply(plan.actions).await.failure {
            return Err(OrderError::Publish(failure.message()));
        }
        if is_for_servers {
            tokio::time::sleep(SERVER_PROPAGATION).await;
            return Ok(());
        }
        // A gateway that has the last has them all, since it watches them in order.
        if tokio::time::timeout(PROPAGATION_TIMEOUT, self.wait_for_propagation(transport, last))
            .await
            .is_err()
        {
            tracing::info!(host = last.host, "failed to confirm that all gateways serve the ACME challenge");
        }
        Ok(())
    }

    async fn wait_for_propagation(&self, transport: &Transport, challenge: &Challenge) {
        loop {
            let nodes = self.informers.get::<Node>().list();
            let has_it = async |node: GatewayNode| match node.ports.node.get(&80) {
                Some(Some(port)) => {
                    challenge.is_served_at(transport, SocketAddr::new(node.address, *port)).await
                }
                // It cannot be checked, but it tried to open the port, so it has probably seen the challenge.
                Some(None) => true,
                None => false,
            };
            let responses = join_all(nodes.iter().filter_map(|node| GatewayNode::of(node)).map(has_it)).await;
            if !responses.is_empty() && responses.iter().all(|has_it| *has_it) {
                return;
            }
            tokio::time::sleep(PROPAGATION_POLL).await;
        }
    }

    async fn clean_up(&self, transport: &Transport, challenges: &[Challenge]) {
        for challenge in challenges {
            if let (ChallengeType::Dns01, Some(webhook)) = (&challenge.type_, &self.config.dns_webhook)
                && let Err(error) = challenge.call_dns_webhook(transport, webhook, "cleanup").await
            {
                tracing::warn!(
                    host = challenge.host,
                    error = error_chain(&error),
                    "failed to remove ACME challenge from DNS"
                );
            }
        }
        if let Err(error) = self.delete_challenges().await {
            tracing::warn!(%error, "failed to remove ACME challenge from the gateways; the next order replaces it");
        }
    }

    /// Deletes all challenges, including those of an order interrupted by a restart.
    async fn delete_challenges(&self) -> Result<(), kube::Error> {
        let selected = ListParams::default().fields(&format!("type={}", challenges::SECRET_TYPE));
        for namespace in [NAMESPACE, API_NAMESPACE] {
            let secrets = Api::<Secret>::namespaced(self.client.clone(), namespace);
            secrets.delete_collection(&DeleteParams::default(), &selected).await?;
        }
        Ok(())
    }
}
