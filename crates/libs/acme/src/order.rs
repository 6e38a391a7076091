//! One try to get a certificate for one name.
//!
//! ```text
//! check the name → new order → pending → ready → processing → valid → download
//!                      └ stored with its key; from here on a later try resumes by the state that the CA reports
//! ```
//!
//! An order is kept, and its challenge stays offered, when the try fails for a reason that is not the order's.

use crate::{
    Certificate, Host, Secret, Wanted, account, backoff,
    ca::{ACME_REQUEST_ATTEMPTS_MAX, ACME_REQUEST_TIMEOUT, Transport, is_transient, with_nonces},
    dns_command::{self, Action},
    eligible_names::{NOT_APPROVED, may_use_dns},
    error::Error,
    parse_certificate,
    rate_limit::{self, Limit},
    reachability_check::{self, ValidationMethods},
    state::IssuerState,
};
use holdfast_types::{
    DurationMs, Timestamp,
    certificate::{Cause, Validation},
    plan::Challenge,
};
use instant_acme::{
    Account, AuthorizationHandle, AuthorizationState, AuthorizationStatus, Authorizations,
    CertificateIdentifier, ChallengeStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;

/// How long a try waits for the CA to validate or to issue. The next try goes on with the same order.
const ACME_POLL_TIMEOUT: DurationMs = DurationMs::from_secs(180);
/// An order that is older is given up.
const ACME_ORDER_AGE: DurationMs = DurationMs::from_secs(24 * 3600);
/// How long the DNS command may run.
const ACME_DNS_COMMAND_TIMEOUT: DurationMs = DurationMs::from_secs(600);

/// The text of a [`Secret::Order`].
#[derive(Clone, Serialize, Deserialize)]
struct StoredOrder {
    url: String,
    account: String,
    made_at: Timestamp,
    /// The key of the certificate to come, in PEM.
    key: String,
    /// The ways of validation, the best first.
    ways: Vec<Validation>,
    /// What the check of the name could not confirm.
    doubt: Option<String>,
    /// The value of a TXT record that may be set.
    record: Option<String>,
}

/// A try in progress.
pub(crate) struct Attempt<'a, H> {
    shared: &'a IssuerState<H>,
    wanted: &'a Wanted,
    stored: Option<StoredOrder>,
    /// The way of validation that has just failed.
    pub failed_method: Option<Validation>,
    /// Whether the name is no wildcard and leads to no edge, so that DNS-01 is the only way.
    pub has_only_dns_method: bool,
}

impl<'a, H: Host> Attempt<'a, H> {
    pub fn new(shared: &'a IssuerState<H>, wanted: &'a Wanted) -> Self {
        Self { shared, wanted, stored: None, failed_method: None, has_only_dns_method: false }
    }

    /// Gets a certificate and stores it.
    pub async fn run(&mut self) -> Result<(), Error> {
        let Self { shared, wanted, .. } = *self;
        let certificate = match self.obtain().await {
            Ok(certificate) => certificate,
            Err(error) => {
                if error.cause == Cause::Validation {
                    shared.spend_unchecked(Limit::FailedValidations(&wanted.name)).await?;
                }
                if !matches!(error.cause, Cause::Unavailable | Cause::RateLimit | Cause::Setup) {
                    self.discard_stored_order().await?;
                }
                return Err(error);
            }
        };

        self.withdraw().await?;
        let facts = &certificate.facts;
        let renewal = backoff::issued(&wanted.renewal, facts, &shared.config.directory, shared.host.now());
        tracing::info!(name = %wanted.name, issuer = facts.issuer, expires = %facts.not_after, "certificate issued");
        shared.host.store_certificate(&wanted.name, certificate, renewal).await?;
        shared.spend_unchecked(Limit::Duplicates(&wanted.name)).await
    }

    /// Gets a certificate from the CA. Resumes the order of an earlier attempt if possible, and otherwise places a new
    /// order.
    async fn obtain(&mut self) -> Result<Certificate, Error> {
        let Self { shared, wanted, .. } = *self;
        let stored_json = shared.host.secret(&Secret::Order(wanted.name.clone())).await?;
        self.stored = stored_json.and_then(|json| serde_json::from_str(&json).ok());
        if let Some(certificate) = self.resume().await? {
            return Ok(certificate);
        }
        self.discard_stored_order().await?;

        let ValidationMethods { ways, doubt } = self.choose_methods().await?;
        let transport = shared.transport().await?;
        let mut account = shared.account(&transport).await?;
        let mut order = match self.create_order(&transport, &account).await {
            // The CA no longer knows the account, so replace it and order again.
            Err(error) if account::is_gone(&error) => {
                account = shared.replace_account(&transport, account.id()).await?;
                self.create_order(&transport, &account).await?
            }
            result => result?,
        };

        // Store the order before working on it, so that a later attempt can resume it.
        let stored = StoredOrder {
            key: KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .map_err(local_crypto_error)?
                .serialize_pem(),
            url: order.url().to_owned(),
            account: account.id().to_owned(),
            made_at: shared.host.now(),
            ways,
            doubt,
            record: None,
        };
        self.store(stored).await?;
        self.complete(&transport, &mut order).await
    }

    /// Checks where the name leads, and chooses the ways in which the CA may validate it.
    async fn choose_methods(&mut self) -> Result<ValidationMethods, Error> {
        let Self { shared, wanted, .. } = *self;
        let Some(host) = wanted.name.exact() else { return Ok(ValidationMethods::only_dns()) };
        let preferred = wanted.renewal.validation;
        let has_dns = may_use_dns(&shared.config, wanted);

        match reachability_check::check(shared, &host, preferred).await {
            Ok(ValidationMethods { mut ways, doubt }) if has_dns => {
                let index = if preferred == Some(Validation::Dns) { 0 } else { ways.len() };
                ways.insert(index, Validation::Dns);
                Ok(ValidationMethods { ways, doubt })
            }
            // The name leads to no edge.
            Err(error) if error.cause == Cause::Dns && has_dns => {
                self.has_only_dns_method = true;
                match shared.paused_dns_failure(wanted) {
                    Some(last_error) => Err(last_error),
                    None => Ok(ValidationMethods::only_dns()),
                }
            }
            Err(error) if error.cause == Cause::Dns && shared.config.dns_command.is_some() => {
                Err(Error::new(Cause::Dns, format!("{error}; {NOT_APPROVED}")))
            }
            result => result,
        }
    }

    /// Goes on with the stored order. `None` if there is none that is still of use.
    async fn resume(&mut self) -> Result<Option<Certificate>, Error> {
        let shared = self.shared;
        let now = self.shared.host.now();
        let Some(stored) = self.stored.clone() else { return Ok(None) };
        if now.since(stored.made_at) >= ACME_ORDER_AGE {
            return Ok(None);
        }

        let transport = shared.transport().await?;
        let account = shared.account(&transport).await?;
        if account.id() != stored.account {
            return Ok(None);
        }

        let result = match with_nonces!(account.order(stored.url.clone()).await) {
            Ok(mut order) => self.complete(&transport, &mut order).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(certificate) => Ok((now < certificate.facts.not_after).then_some(certificate)),
            Err(error) if error.cause == Cause::Refused => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Places a new order at the CA, and repeats the request after transient failures.
    async fn create_order(&self, transport: &Transport, account: &Account) -> Result<Order, Error> {
        let Self { shared, wanted, .. } = *self;
        let identifiers = [Identifier::Dns(wanted.name.to_string())];
        let mut replaces = self.replaced_certificate(transport);
        let mut attempts = 0;
        let began = Instant::now();

        loop {
            let mut new_order = NewOrder::new(&identifiers);
            if let Some(certificate) = &replaces {
                new_order = new_order.replaces(certificate.clone());
            }

            // Every request counts against the rate limits, because the CA may have accepted even one that seems to
            // have failed. It counts for the whole cluster, and for the org and the environment that own the name.
            shared.spend_or_fail(Limit::Orders).await?;
            for owner_limit in Limit::owner_limits(wanted) {
                shared.spend_unchecked(owner_limit).await?;
            }

            let error = match with_nonces!(account.new_order(&new_order).await) {
                Ok(order) => return Ok(order),
                Err(error) => error,
            };
            attempts += 1;

            // A CA may refuse to replace a certificate, for example because an earlier order has replaced it already.
            // CAs report that in different ways, so after any refusal the order is sent again without `replaces`.
            let is_order_refused = error.cause == Cause::Refused && !account::is_gone(&error);
            if is_order_refused && replaces.is_some() {
                replaces = None;
                continue;
            }

            let is_exhausted = attempts >= ACME_REQUEST_ATTEMPTS_MAX
                || began.elapsed() > Duration::from(ACME_REQUEST_TIMEOUT);
            if is_exhausted || !is_transient(&error) {
                return Err(error);
            }

            let retries_so_far = attempts - 1;
            let retry_after = error.retry_after.map(Duration::from).unwrap_or_default();
            tokio::time::sleep(transport.ca.retry_delay(retries_so_far).max(retry_after)).await;
        }
    }

    /// Names the certificate that a new order replaces, if this CA has issued it and offers renewal information.
    fn replaced_certificate(&self, transport: &Transport) -> Option<CertificateIdentifier<'a>> {
        let Self { shared, wanted, .. } = *self;
        let is_from_this_ca = wanted.renewal.issued_by.as_ref() == Some(&shared.config.directory);
        if !is_from_this_ca || transport.directory.renewal_info.is_none() {
            return None;
        }

        let renewal_id = wanted.certificate.as_ref()?.renewal_id.as_ref()?;
        let (key, serial) = renewal_id.split_once('.')?;
        Some(CertificateIdentifier { authority_key_identifier: key.into(), serial: serial.into() })
    }

    /// Runs the remaining steps of an order and returns its certificate. The steps are to validate the name, to
    /// finalize the order, to wait for the CA, and to download the certificate.
    async fn complete(&mut self, transport: &Transport, order: &mut Order) -> Result<Certificate, Error> {
        // An invalid order goes through `validate` too, because its authorization says why the validation failed.
        if matches!(order.state().status, OrderStatus::Pending | OrderStatus::Invalid) {
            self.validate(transport, order).await?;
            refresh_order(order).await?;
        }

        let key = self.stored().key.clone();
        let mut poll = Poll::new(transport);
        let mut is_finalized = false;
        loop {
            let state = order.state();
            match state.status {
                OrderStatus::Valid => break,
                OrderStatus::Invalid => {
                    let message = "the CA marked the order invalid";
                    return Err(match &state.error {
                        Some(problem) => Error::of_problem(Cause::Refused, message, problem),
                        None => Error::new(Cause::Refused, message),
                    });
                }
                OrderStatus::Ready if !is_finalized => {
                    self.finalize(order, &key).await?;
                    is_finalized = true;
                }
                // The CA is still working on the order.
                _ => {
                    poll.wait_for_next("issued the certificate").await?;
                    refresh_order(order).await?;
                }
            }
        }

        let chain = with_nonces!(order.certificate().await)?.unwrap_or_default();
        let certificate = parse_certificate::read(&chain, &key).map_err(unusable_certificate)?;
        if !certificate.facts.covers(&self.wanted.name) {
            return Err(unusable_certificate(format!("it is not for {}", self.wanted.name)));
        }
        Ok(certificate)
    }

    async fn finalize(&self, order: &mut Order, key: &str) -> Result<(), Error> {
        let name = &self.wanted.name;
        let mut params = CertificateParams::new([name.to_string()]).map_err(local_crypto_error)?;
        params.distinguished_name = DistinguishedName::new();
        let request = KeyPair::from_pem(key)
            .and_then(|key| params.serialize_request(&key))
            .map_err(local_crypto_error)?;

        if self.wanted.certificate.is_none() {
            self.shared.spend_or_fail(Limit::Domain(name)).await?;
        }
        match with_nonces!(order.finalize_csr(request.der()).await) {
            // The CA may have taken an earlier copy of the request, whose answer was lost.
            Err(error) if error.cause == Cause::Refused => {
                let status = with_nonces!(order.refresh().await.map(|state| state.status))?;
                if matches!(status, OrderStatus::Processing | OrderStatus::Valid) {
                    Ok(())
                } else {
                    Err(error)
                }
            }
            result => result,
        }
    }

    /// Asks the CA to validate the name, and waits until the order's authorization is valid. There is nothing to wait
    /// for if the CA reuses an earlier authorization.
    async fn validate(&mut self, transport: &Transport, order: &mut Order) -> Result<(), Error> {
        let status =
            with_nonces!(only_authorization(&mut order.authorizations()).await.map(|state| state.status))?;
        let mut challenge_refusal = None;
        if status == AuthorizationStatus::Pending {
            challenge_refusal = self.answer_challenge(order).await?;
        }

        let mut authorizations = order.authorizations();
        let mut poll = Poll::new(transport);
        let mut state = only_authorization(&mut authorizations).await?;
        while state.status == AuthorizationStatus::Pending {
            poll.wait_for_next("validated the name").await?;
            with_nonces!(state.refresh().await.map(drop))?;

            // A refusal to start the validation is harmless if the CA has accepted an earlier copy of the request. It
            // is an error only if the first poll shows that the validation has not begun.
            let is_not_begun = state.status == AuthorizationStatus::Pending
                && state.challenges.iter().all(|challenge| challenge.status == ChallengeStatus::Pending);
            if let Some(error) = challenge_refusal.take()
                && is_not_begun
            {
                return Err(error);
            }
        }

        if state.status == AuthorizationStatus::Valid {
            return Ok(());
        }
        Err(self.record_failed_validation(&state))
    }

    /// Remembers which method has failed, and returns the CA's reason as an error.
    fn record_failed_validation(&mut self, state: &AuthorizationState) -> Error {
        let failed_challenge = state
            .challenges
            .iter()
            .find_map(|challenge| Some((&challenge.r#type, challenge.error.as_ref()?)));
        let Some((failed_type, problem)) = failed_challenge else {
            let cause =
                if state.status == AuthorizationStatus::Invalid { Cause::Validation } else { Cause::Refused };
            return Error::new(cause, format!("the CA's authorization is {:?}", state.status));
        };
        self.failed_method =
            self.stored().ways.iter().copied().find(|method| challenge_type(*method) == *failed_type);

        let by_method = self.failed_method.map(|method| format!(" by {method}")).unwrap_or_default();
        let context = format!("the CA could not validate the name{by_method}");
        let mut error = Error::of_problem(Cause::Validation, &context, problem);
        if let Some(doubt) = &self.stored().doubt {
            error.message.push_str(&format!("; {doubt}"));
        }
        error
    }

    /// Publishes the answer to a challenge, and tells the CA that it can validate the name.
    ///
    /// Returns `Ok(Some(error))` if the CA refuses to start the validation. Such a refusal is not always a failure,
    /// because the CA may have accepted an earlier copy of the same request.
    async fn answer_challenge(&mut self, order: &mut Order) -> Result<Option<Error>, Error> {
        let mut authorizations = order.authorizations();
        let mut authorization = only_authorization(&mut authorizations).await?;

        // Continue a challenge that an earlier attempt has begun. Otherwise choose the best one that the CA offers.
        let methods = &self.stored().ways;
        let begun_method = methods.iter().copied().find(|method| has_begun(&authorization, *method));
        let offered_method =
            methods.iter().copied().find(|method| challenge_status(&authorization, *method).is_some());
        let method = begun_method.or(offered_method);

        let challenge = method.and_then(|method| authorization.challenge(challenge_type(method)));
        let Some(mut challenge) = challenge else {
            let names: Vec<String> = methods.iter().map(Validation::to_string).collect();
            return Err(Error::new(Cause::Refused, format!("the CA does not offer {}", names.join(" or "))));
        };

        // The edges serve the answer to an HTTP or TLS challenge. The answer to a DNS challenge goes into a TXT record,
        // which an earlier attempt has already set if it began the challenge.
        let answer = challenge.key_authorization();
        let is_dns_challenge = method == Some(Validation::Dns);
        if !is_dns_challenge && let Some(host) = self.wanted.name.exact() {
            let key_authorization = answer.as_str().to_owned();
            self.shared.host.offer(Challenge { host, key_authorization }).await?;
        } else if begun_method.is_none() {
            self.publish_txt_record(&answer.dns_value()).await?;
        }

        // An earlier attempt has already asked the CA to validate.
        if begun_method.is_some() {
            return Ok(None);
        }
        match with_nonces!(challenge.set_ready().await) {
            Ok(()) => Ok(None),
            Err(error) if error.cause == Cause::Refused => Ok(Some(error)),
            Err(error) => Err(error),
        }
    }

    /// Adds the TXT record for DNS-01. Its value is stored first, so that a later try can remove the record.
    async fn publish_txt_record(&mut self, value: &str) -> Result<(), Error> {
        // An earlier try may have left the record, and providers refuse a second one like it.
        self.withdraw().await?;
        self.store(StoredOrder { record: Some(value.to_owned()), ..self.stored().clone() }).await?;

        let result = self.dns_command(Action::Present, value).await;
        self.failed_method = if result.is_err() { Some(Validation::Dns) } else { None };
        result
    }

    async fn withdraw(&self) -> Result<(), Error> {
        if let Some(host) = self.wanted.name.exact() {
            self.shared.host.withdraw(&host).await?;
        }
        if let Some(value) = self.stored.as_ref().and_then(|stored| stored.record.as_ref())
            && let Err(error) = self.dns_command(Action::Cleanup, value).await
        {
            tracing::warn!(name = %self.wanted.name, error = error.failure().message, "a TXT record may be left");
        }
        Ok(())
    }

    async fn discard_stored_order(&mut self) -> Result<(), Error> {
        if self.stored.is_some() {
            self.withdraw().await?;
            self.shared.host.store_secret(&Secret::Order(self.wanted.name.clone()), None).await?;
            self.stored = None;
        }
        Ok(())
    }

    async fn dns_command(&self, action: Action, value: &str) -> Result<(), Error> {
        // The order may have been placed by another leader, which had a command.
        let Some(program) = &self.shared.config.dns_command else {
            return Err(Error::new(Cause::DnsCommand, "this server has no --acme-dns-command"));
        };
        dns_command::run(
            program,
            action,
            rate_limit::base(&self.wanted.name),
            value,
            ACME_DNS_COMMAND_TIMEOUT,
        )
        .await
    }

    async fn store(&mut self, stored: StoredOrder) -> Result<(), Error> {
        let text = serde_json::to_string(&stored).expect("an order is serializable");
        self.stored = Some(stored);
        Ok(self.shared.host.store_secret(&Secret::Order(self.wanted.name.clone()), Some(text)).await?)
    }

    fn stored(&self) -> &StoredOrder {
        self.stored.as_ref().expect("an order is stored before it is worked on")
    }
}

/// Fetches the current state of an order from the CA.
async fn refresh_order(order: &mut Order) -> Result<(), Error> {
    with_nonces!(order.refresh().await.map(drop))
}

/// The one authorization of an order for one name. The library fetches it once.
async fn only_authorization<'a>(all: &'a mut Authorizations<'_>) -> Result<AuthorizationHandle<'a>, Error> {
    match all.next().await {
        Some(authorization) => Ok(authorization?),
        None => Err(Error::new(Cause::Refused, "the CA's order has no authorization")),
    }
}

/// The status of the challenge for a method; none if the CA does not offer it.
fn challenge_status(state: &AuthorizationState, method: Validation) -> Option<ChallengeStatus> {
    let challenge = state.challenges.iter().find(|challenge| challenge.r#type == challenge_type(method))?;
    Some(challenge.status)
}

fn has_begun(state: &AuthorizationState, method: Validation) -> bool {
    challenge_status(state, method).is_some_and(|status| status != ChallengeStatus::Pending)
}

const fn challenge_type(method: Validation) -> ChallengeType {
    match method {
        Validation::Http => ChallengeType::Http01,
        Validation::TlsAlpn => ChallengeType::TlsAlpn01,
        Validation::Dns => ChallengeType::Dns01,
    }
}

fn unusable_certificate(why: impl std::fmt::Display) -> Error {
    Error::new(Cause::Refused, format!("the CA's certificate is unusable: {why}"))
}

fn local_crypto_error(error: rcgen::Error) -> Error {
    Error::new(Cause::Refused, format!("cannot make a certificate request: {error}"))
}

/// The pauses while the CA works: growing, or as long as it asks.
struct Poll<'a> {
    transport: &'a Transport,
    pauses: u32,
    deadline: Instant,
}

impl<'a> Poll<'a> {
    fn new(transport: &'a Transport) -> Self {
        Self { transport, pauses: 0, deadline: Instant::now() + Duration::from(ACME_POLL_TIMEOUT) }
    }

    async fn wait_for_next(&mut self, awaited: &str) -> Result<(), Error> {
        let poll_after = self.transport.poll_after.lock().take().map(Duration::from).unwrap_or_default();
        // Some CAs ask for a day. The order is looked at once more before the try ends.
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            let message =
                format!("the CA has not {awaited} within {}; the order is still pending", ACME_POLL_TIMEOUT);
            return Err(Error::new(Cause::Unavailable, message));
        }
        tokio::time::sleep(self.transport.ca.retry_delay(self.pauses).max(poll_after).min(left)).await;
        self.pauses += 1;
        Ok(())
    }
}
