//! ACME accounts and the order flow (RFC 8555, sections 7.3 to 7.5).

use std::time::Duration;

use futures::future::BoxFuture;
use http::Uri;
use instant_acme::{AuthorizationStatus, ChallengeType, Identifier, Key, NewOrder, OrderStatus, RetryPolicy};

use crate::certificate::SigningRequest;
use crate::challenge::Challenge;
use crate::error::Error;
use crate::transport::Transport;

/// How the CA is polled during validation and issuance.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));

/// A registered account.
pub struct Account(instant_acme::Account);

/// An order that the CA has accepted.
pub struct Order(instant_acme::Order);

impl Account {
    /// A key for a new account, PEM.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn generate_key() -> Result<String, Error> {
        Ok(rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem())
    }

    /// Looks up the key's account or registers a new one, which accepts the CA's terms of service.
    ///
    /// # Errors
    /// If the key is invalid, or the CA is unreachable or returns an error.
    pub fn find_or_register<'a>(
        transport: Transport,
        directory: &'a str,
        key_pem: &'a str,
        email: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        Box::pin(Self::find_or_register_inner(transport, directory, key_pem, email))
    }

    async fn find_or_register_inner(
        transport: Transport,
        directory: &str,
        key_pem: &str,
        email: Option<&str>,
    ) -> Result<Self, Error> {
        // The library panics on an invalid directory URL.
        directory.parse::<Uri>().map_err(instant_acme::Error::from)?;
        let der = rcgen::KeyPair::from_pem(key_pem).map_err(|_| Error::Key)?.serialize_der();
        let key = Key::from_pkcs8_der(der.as_slice().into()).map_err(|_| Error::Key)?;
        let builder = instant_acme::Account::builder_with_http(Box::new(transport));
        let key = (key, der.try_into().map_err(|_| Error::Key)?);
        let (account, _) = builder.create_from_key(key, directory.to_owned()).await?;
        if let Some(email) = email {
            account.update_contacts(&[&format!("mailto:{email}")]).await?;
        }
        Ok(Self(account))
    }

    /// Orders one certificate for all `hosts`.
    ///
    /// # Errors
    /// If the CA is unreachable or returns an error.
    pub fn order<'a>(&'a self, hosts: &'a [String]) -> BoxFuture<'a, Result<Order, Error>> {
        Box::pin(async move {
            let identifiers: Vec<_> = hosts.iter().cloned().map(Identifier::Dns).collect();
            Ok(Order(self.0.new_order(&NewOrder::new(&identifiers)).await?))
        })
    }
}

impl Order {
    /// Returns one challenge for each name that is not yet authorized: the first of `preferred` that the CA
    /// offers, or DNS-01 for a wildcard.
    ///
    /// # Errors
    /// As [`Account::order`], and if the CA offers no suitable challenge.
    pub fn challenges<'a>(
        &'a mut self,
        preferred: &'a [ChallengeType],
    ) -> BoxFuture<'a, Result<Vec<Challenge>, Error>> {
        Box::pin(self.challenges_inner(preferred))
    }

    async fn challenges_inner(&mut self, preferred: &[ChallengeType]) -> Result<Vec<Challenge>, Error> {
        let mut challenges = Vec::new();
        let mut authorizations = self.0.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let host = authorization.identifier().to_string().trim_start_matches("*.").to_owned();
            let authorization_url = authorization.url().to_owned();
            let types = if authorization.wildcard { &[ChallengeType::Dns01] } else { preferred };
            let is_offered = |type_: &&ChallengeType| {
                authorization.challenges.iter().any(|challenge| challenge.r#type == **type_)
            };
            let type_ = types.iter().find(is_offered).cloned();
            let Some(offer) = type_.and_then(|type_| authorization.challenge(type_)) else {
                return Err(Error::Protocol(format!("no supported challenge type offered for {host}")));
            };
            challenges.push(Challenge {
                type_: offer.r#type.clone(),
                host,
                token: offer.token.clone(),
                key_authorization: offer.key_authorization(),
                authorization_url,
            });
        }
        Ok(challenges)
    }

    /// Asks the CA to validate challenges whose responses are published, and waits for the result.
    ///
    /// # Errors
    /// The CA's error for the first challenge that failed.
    pub fn validate<'a>(&'a mut self, challenges: &'a [Challenge]) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.validate_inner(challenges))
    }

    async fn validate_inner(&mut self, challenges: &[Challenge]) -> Result<(), Error> {
        let mut authorizations = self.0.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            let published =
                challenges.iter().find(|challenge| challenge.authorization_url == authorization.url());
            if let Some(mut challenge) =
                published.and_then(|challenge| authorization.challenge(challenge.type_.clone()))
            {
                challenge.set_ready().await?;
            }
        }
        let failure = match self.0.poll_ready(&POLLING).await {
            Ok(OrderStatus::Ready) => return Ok(()),
            Ok(status) => Error::Protocol(format!("ACME order status is {status:?}")),
            Err(error @ instant_acme::Error::Api(_)) => error.into(),
            Err(error) => return Err(error.into()),
        };
        Err(self.failed_challenge().await?.unwrap_or(failure))
    }

    /// Submits the signing request and returns the issued certificate chain as PEM.
    ///
    /// # Errors
    /// As [`Account::order`].
    pub fn finalize(self, request: &SigningRequest) -> BoxFuture<'_, Result<String, Error>> {
        Box::pin(self.finalize_inner(request))
    }

    async fn finalize_inner(mut self, request: &SigningRequest) -> Result<String, Error> {
        self.0.finalize_csr(&request.der).await?;
        Ok(self.0.poll_certificate(&POLLING).await?)
    }

    /// An invalid order rarely includes the reason, but its challenges do.
    async fn failed_challenge(&mut self) -> Result<Option<Error>, Error> {
        let mut authorizations = self.0.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            let challenges = &authorization.refresh().await?.challenges;
            if let Some(problem) = challenges.iter().find_map(|challenge| challenge.error.as_ref()) {
                return Ok(Some(Error::from_problem(problem, None)));
            }
        }
        Ok(None)
    }
}
