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
use instant_acme::{Account, AccountCredentials, ExternalAccountKey, NewAccount};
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
    let key = BASE64_URL_SAFE_NO_PAD.decode(text).ok().filter(|key| !key.is_empty());
    let key =
        key.ok_or_else(|| ConfigError("--acme-eab-key-file does not hold a key in base64url".to_owned()))?;
    Ok(ExternalAccountKey::new(account.kid.clone(), &key))
}

/// Whether the CA says that it has no such account, or has closed it.
pub(crate) fn is_gone(error: &Error) -> bool {
    error.is("accountDoesNotExist") || (error.is("unauthorized") && error.message.contains("deactivated"))
}

impl<H: Host> IssuerState<H> {
    /// The stored account, or a new one if there is none or its URL is `gone`.
    pub(crate) async fn account(&self, transport: &Transport, gone: Option<&str>) -> Result<Account, Error> {
        let _alone = self.account_turn.lock().await;
        let which = Secret::Account(self.config.directory.clone());
        let builder = || Account::builder_with_http(Box::new(transport.clone()));
        let email = self.config.email.clone();
        let contact = email.as_ref().map(|email| format!("mailto:{email}"));
        let contact: Vec<&str> = contact.iter().map(String::as_str).collect();
        let text = |stored: &Stored| Some(serde_json::to_string(stored).expect("JSON is serializable"));

        let stored =
            self.host.secret(&which).await?.and_then(|text| serde_json::from_str::<Stored>(&text).ok());
        if let Some(stored) = stored
            && let Ok(credentials) = AccountCredentials::deserialize(&stored.credentials)
        {
            let account = builder().from_credentials(credentials).await?;
            if Some(account.id()) != gone {
                if stored.email != email {
                    // Certificates matter more than the contact.
                    match with_nonces!(account.update_contacts(&contact).await) {
                        Ok(()) => self.host.store_secret(&which, text(&Stored { email, ..stored })).await?,
                        Err(error) => {
                            tracing::warn!(%error, "the contact of the ACME account was not changed")
                        }
                    }
                }
                return Ok(account);
            }
        }

        self.check(Limit::Accounts, &self.ledger.lock())?;
        let new =
            NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let binding = self.config.external_account.as_ref().and_then(|account| binding(account).ok());
        let made =
            with_nonces!(builder().create(&new, self.config.directory.clone(), binding.as_ref()).await);
        let (account, credentials) = made.map_err(no_account)?;
        self.count(Limit::Accounts).await?;
        let credentials = serde_json::to_value(credentials).expect("credentials are serializable");
        self.host.store_secret(&which, text(&Stored { credentials, email })).await?;
        tracing::info!(account = account.id(), "ACME account created");
        Ok(account)
    }
}

fn no_account(error: Error) -> Error {
    if error.cause != Cause::Refused {
        return error;
    }
    let hint = "check --acme-email, --acme-eab-kid and --acme-eab-key-file";
    Error { cause: Cause::Unavailable, message: format!("no account: {error}; {hint}"), ..error }
}
