//! Checks the codes of second factors. What the log decides about them is in [`holdfast_domain::second_factor`].
//!
//! Invariants:
//! - The secret of a factor is stored nowhere. It is derived from the cluster's key each time.
//! - A secret is shown only for a seed that this server has just made at random, never for one that a client names.
//! - A server without the master key accepts no code of an app. It never skips the check.
//! - Each guess at the code of an app counts against the user's own limit before it is compared.

pub mod totp;

mod recovery_codes;

pub mod recording;

pub use recovery_codes::RecoveryCodes;

use crate::{
    response::{Result, refused},
    state::Http,
};
use holdfast_api::{Code, Enrolment, Password, Problem};
use holdfast_domain::{
    Feature,
    second_factor::{Seed, UsedCode},
    state::Person,
};
use holdfast_server_core::Core;
use holdfast_types::{PersonId, hex};

/// The purpose for which secrets are derived from the cluster's key.
const KEY_PURPOSE: &str = "second-factor";
/// The characters of the cluster's id that an app shows, so that a user can tell the accounts of two clusters apart.
const CLUSTER_LABEL_CHARS: usize = 6;

/// Fails unless this server can derive the secrets of factors, and the cluster may store them.
pub async fn check_available(core: &Core) -> Result<()> {
    if let Err(rejection) = core.state().require(Feature::V1_1) {
        return Err(crate::submission::would_be_refused(&rejection));
    }

    core.derive_key(KEY_PURPOSE, "").await.map_err(Problem::from)?;
    Ok(())
}

/// The code that a user has typed, if it is right and unused as far as this server knows. This server does not accept
/// the same code of an app again. The caller has checked the password.
pub async fn check_code(
    http: &Http,
    id: PersonId,
    person: &Person,
    typed: &Password,
) -> Result<Option<UsedCode>> {
    let Some(factor) = &person.second_factor else { return Ok(None) };

    let Some(number) = totp::parse(typed.reveal()) else {
        let code = UsedCode::Recovery(recovery_codes::hash(id, typed.reveal()));
        return Ok(if factor.accepts(code) { Some(code) } else { None });
    };

    let secret = match secret_of(&http.core, id, factor.seed).await {
        Ok(secret) => secret,
        Err(error) => return Err(error.with_hint("use a recovery code, or a server that has the master key")),
    };

    let guess = http.auth.logins.begin_code(id, person.password)?;
    let Some(step) = secret.step_of(number, http.core.now()) else { return Ok(None) };
    http.auth.logins.forgive_code(&guess);

    let code = UsedCode::App { seed: factor.seed, step };
    if !factor.accepts(code) || !http.auth.used_codes.claim(id, factor.seed, step) {
        return Ok(None);
    }
    Ok(Some(code))
}

/// Makes the secret of a new factor. Nothing is stored until a code confirms it.
pub(crate) async fn begin_enrolment(core: &Core, id: PersonId, person: &Person) -> Result<Enrolment> {
    check_available(core).await?;

    let seed = Seed(core.random().u128().to_le_bytes());
    let secret = secret_of(core, id, seed).await?.base32();

    let cluster: Vec<char> = core.state().cluster.chars().filter(char::is_ascii_alphanumeric).collect();
    let label: String = cluster[cluster.len().saturating_sub(CLUSTER_LABEL_CHARS)..].iter().collect();
    let uri = format!("otpauth://totp/Holdfast:{}%40{label}?secret={secret}&issuer=Holdfast", person.name);

    Ok(Enrolment { id: hex::encode(seed.0), secret: Password::new(secret), uri: Password::new(uri) })
}

/// The code that confirms an enrolment, if it is right.
pub(crate) async fn check_first_code(
    core: &Core,
    id: PersonId,
    enrolment: &str,
    typed: &Password,
) -> Result<Option<UsedCode>> {
    let Some(seed) = hex::decode(enrolment).map(Seed) else {
        return Err(
            refused(Code::InvalidRequest, "this is not the id of an enrolment").with_path("enrolment")
        );
    };
    let Some(number) = totp::parse(typed.reveal()) else { return Ok(None) };

    let secret = secret_of(core, id, seed).await?;
    Ok(secret.step_of(number, core.now()).map(|step| UsedCode::App { seed, step }))
}

async fn secret_of(core: &Core, person: PersonId, seed: Seed) -> Result<totp::Secret> {
    let id = format!("{person}.{}", hex::encode(seed.0));
    let key = core.derive_key(KEY_PURPOSE, &id).await.map_err(Problem::from)?;

    let mut secret = [0; totp::SECRET_BYTES];
    secret.copy_from_slice(&key[..totp::SECRET_BYTES]);
    Ok(totp::Secret(secret))
}
