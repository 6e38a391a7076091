//! The account at the CA: one for each directory, made when it is first needed.

use crate::{
    ConfigError, ExternalAccount, Host, Secret,
    ca::{Transport, with_nonces},
    error::Error,
    rate_limit::Limit,
    state::IssuerState,
};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use holdfast_types::certificate::Cause;
use instant_acme::{Account, AccountBuilder, AccountCredentials, ExternalAccountKey, NewAccount};
use serde::{Deserialize, Serialize};

/// The text of a [`Secret::Account`].
#[derive(Serialize, Deserialize)]
struct Stored {
    credentials: serde_json::Value,
    /// The contact that the CA has.
    email: Option<String>,
}

/// Decodes the key of an external account. Some CAs pad it, or use the other alphabet.
pub(crate) fn binding(account: &ExternalAccount) -> Result<ExternalAccountKey, ConfigError> {
    let text = account.key.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
    match BASE64_URL_SAFE_NO_PAD.decode(text) {
        Ok(key) if !key.is_empty() => Ok(ExternalAccountKey::new(account.kid.clone(), &key)),
        _ => Err(ConfigError("--acme-eab-key-file does not hold a key in base64url".to_owned())),
    }
}

/// Whether the CA says that it has no such account, or has closed it.
pub(crate) fn is_gone(error: &Error) -> bool {
    error.has_problem_type("accountDoesNotExist")
        || (error.has_problem_type("unauthorized") && error.message.contains("deactivated"))
}

impl<H: Host> IssuerState<H> {
    /// Returns the stored account, or creates one if there is none.
    pub(crate) async fn account(&self, transport: &Transport) -> Result<Account, Error> {
        self.account_other_than(transport, None).await
    }

    /// Returns an account to use in place of the one with the URL `gone`, which the CA no longer knows.
    pub(crate) async fn replace_account(&self, transport: &Transport, gone: &str) -> Result<Account, Error> {
        self.account_other_than(transport, Some(gone)).await
    }

    async fn account_other_than(&self, transport: &Transport, gone: Option<&str>) -> Result<Account, Error> {
        let _alone = self.account_turn.lock().await;

        let text = self.host.secret(&self.account_secret()).await?;
        if let Some(text) = text
            && let Ok(stored) = serde_json::from_str::<Stored>(&text)
            && let Ok(credentials) = AccountCredentials::deserialize(&stored.credentials)
        {
            let account = builder(transport).from_credentials(credentials).await?;
            if Some(account.id()) != gone {
                self.update_contact(&account, stored).await?;
                return Ok(account);
            }
        }

        self.create_account(transport).await
    }

    /// Tells the CA the configured email address, if it has another one.
    async fn update_contact(&self, account: &Account, stored: Stored) -> Result<(), Error> {
        if stored.email == self.config.email {
            return Ok(());
        }

        let mailto = self.mailto_url();
        let contacts = Vec::from_iter(mailto.as_deref());
        if let Err(error) = with_nonces!(account.update_contacts(&contacts).await) {
            // Certificates matter more than the contact.
            tracing::warn!(%error, "the contact of the ACME account was not changed");
            return Ok(());
        }
        self.store_account(stored.credentials).await
    }

    async fn create_account(&self, transport: &Transport) -> Result<Account, Error> {
        self.check(Limit::Accounts, &self.ledger.lock())?;

        let mailto = self.mailto_url();
        let contacts = Vec::from_iter(mailto.as_deref());
        let request =
            NewAccount { contact: &contacts, terms_of_service_agreed: true, only_return_existing: false };
        let binding = self.config.external_account.as_ref().and_then(|account| binding(account).ok());
        let directory = &self.config.directory;
        let result =
            with_nonces!(builder(transport).create(&request, directory.clone(), binding.as_ref()).await);
        let (account, credentials) = result.map_err(no_account)?;

        self.spend_unchecked(Limit::Accounts).await?;
        let credentials = serde_json::to_value(credentials).expect("credentials are serializable");
        self.store_account(credentials).await?;
        tracing::info!(account = account.id(), "ACME account created");
        Ok(account)
    }

    /// Stores the credentials together with the configured email address.
    async fn store_account(&self, credentials: serde_json::Value) -> Result<(), Error> {
        let stored = Stored { credentials, email: self.config.email.clone() };
        let text = serde_json::to_string(&stored).expect("JSON is serializable");
        Ok(self.host.store_secret(&self.account_secret(), Some(text)).await?)
    }

    fn account_secret(&self) -> Secret {
        Secret::Account(self.config.directory.clone())
    }

    fn mailto_url(&self) -> Option<String> {
        self.config.email.as_ref().map(|email| format!("mailto:{email}"))
    }
}

fn builder(transport: &Transport) -> AccountBuilder {
    Account::builder_with_http(Box::new(transport.clone()))
}

fn no_account(error: Error) -> Error {
    if error.cause != Cause::Refused {
        return error;
    }
    let hint = "check --acme-email, --acme-eab-kid and --acme-eab-key-file";
    Error { cause: Cause::Unavailable, message: format!("no account: {error}; {hint}"), ..error }
}
