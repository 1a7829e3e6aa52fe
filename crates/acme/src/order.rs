//! One order, from the names to the certificate (RFC 8555, sections 7.4 and 7.5).

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::account::{Account, base64url, decode, header};
use crate::certificate::SigningRequest;
use crate::challenge::{Challenge, ChallengeType};
use crate::error::Error;
use crate::transport::{Problem, retry_after};

/// How long the authority may take to validate one name, or to issue.
const DECISION_TIMEOUT: Duration = Duration::from_secs(90);
/// The first pause before the authority is asked again; it doubles, and `Retry-After` lengthens it.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(250);
/// The pause stops doubling here.
const POLL_PAUSE_MAX: Duration = Duration::from_secs(8);

/// An order that the authority has taken.
pub struct Order<'a> {
    account: &'a mut Account,
    url: String,
    state: State,
}

/// An order, an authorization or a challenge; each has some of these members.
#[derive(Default, Deserialize)]
#[serde(default)]
struct State {
    status: String,
    error: Option<Problem>,
    authorizations: Vec<String>,
    finalize: String,
    certificate: String,
    identifier: Value,
    wildcard: bool,
    challenges: Vec<State>,
    r#type: String,
    url: String,
    token: String,
}

impl<'a> Order<'a> {
    /// Orders one certificate for all `hosts`.
    ///
    /// # Errors
    /// When the authority is away or refuses.
    pub async fn place(account: &'a mut Account, hosts: &[String]) -> Result<Self, Error> {
        let identifiers: Vec<_> = hosts.iter().map(|host| json!({ "type": "dns", "value": host })).collect();
        let url = account.directory.new_order.clone();
        let answer = account.post(&url, Some(&json!({ "identifiers": identifiers }))).await?;
        Ok(Self { url: header(&answer, "location")?, state: decode(&answer)?, account })
    }

    /// One challenge for each name that the account has not proven yet: the first of `preferred` that the authority
    /// offers, and DNS-01 for a wildcard.
    ///
    /// # Errors
    /// As [`Self::place`], and when it offers none of them.
    pub async fn challenges(&mut self, preferred: &[ChallengeType]) -> Result<Vec<Challenge>, Error> {
        let mut challenges = Vec::new();
        for url in &self.state.authorizations {
            let authorization: State = decode(&self.account.post(url, None).await?)?;
            if authorization.status == "valid" {
                continue;
            }
            let host = authorization.identifier["value"].as_str().unwrap_or_default().to_owned();
            let types = if authorization.wildcard { &[ChallengeType::Dns01] } else { preferred };
            let offered = |type_: &ChallengeType| {
                Some((*type_, authorization.challenges.iter().find(|it| it.r#type == type_.name())?))
            };
            let none = || Error::Protocol(format!("it offers no challenge for {host} that can be answered"));
            let (type_, offer) = types.iter().find_map(offered).ok_or_else(none)?;
            challenges.push(Challenge {
                type_,
                host,
                token: offer.token.clone(),
                key_authorization: self.account.key_authorization(&offer.token),
                url: offer.url.clone(),
                authorization_url: url.clone(),
            });
        }
        Ok(challenges)
    }

    /// Has the authority check challenges whose answers are published, and waits for its verdicts.
    ///
    /// # Errors
    /// What it found wrong with the first that failed.
    pub async fn validate(&mut self, challenges: &[Challenge]) -> Result<(), Error> {
        for challenge in challenges {
            self.account.post(&challenge.url, Some(&json!({}))).await?;
        }
        for challenge in challenges {
            poll(self.account, &challenge.authorization_url, "valid").await?;
        }
        Ok(())
    }

    /// The chain of certificates, PEM.
    ///
    /// # Errors
    /// As [`Self::place`].
    pub async fn finalize(self, request: &SigningRequest) -> Result<String, Error> {
        poll(self.account, &self.url, "ready").await?;
        self.account.post(&self.state.finalize, Some(&json!({ "csr": base64url(&request.der) }))).await?;
        let order = poll(self.account, &self.url, "valid").await?;
        let chain = self.account.post(&order.certificate, None).await?;
        Ok(String::from_utf8_lossy(chain.body()).into_owned())
    }
}

/// Reads an order or an authorization until it has the status `goal`, or one from which it cannot get there.
async fn poll(account: &mut Account, url: &str, goal: &str) -> Result<State, Error> {
    let (deadline, mut pause) = (Instant::now() + DECISION_TIMEOUT, POLL_PAUSE_MIN);
    loop {
        let answer = account.post(url, None).await?;
        let state: State = decode(&answer)?;
        if state.status == goal {
            return Ok(state);
        }
        if !matches!(state.status.as_str(), "pending" | "processing") {
            let problem = state.error.or_else(|| state.challenges.into_iter().find_map(|it| it.error));
            let unexplained =
                || Error::Protocol(format!("the status is {:?} instead of {goal}", state.status));
            return Err(problem.map_or_else(unexplained, |problem| problem.into_error(None)));
        }
        let next = Instant::now().checked_add(pause.max(retry_after(&answer).unwrap_or_default()));
        tokio::time::sleep_until(next.filter(|next| *next < deadline).ok_or(Error::Timeout)?).await;
        pause = (pause * 2).min(POLL_PAUSE_MAX);
    }
}
