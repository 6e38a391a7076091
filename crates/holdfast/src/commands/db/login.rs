//! `db url` and `db rotate-password`

use super::failed;
use crate::{
    commands::{exec, write_progress},
    context::Context,
    failure::Failure,
};
use holdfast_api::{Code, RevealRequest, SecretText, SecretsRequest, routes};
use holdfast_rt::{OsRandom, Random as _};
use holdfast_types::{
    Name, SecretKey,
    database::{self, LOGIN_ROLES, login_secrets, script},
    secret_reference,
};

/// The ways to write the URL of a database.
#[derive(Clone, Copy)]
pub(super) enum UrlForm {
    Libpq,
    /// The JDBC driver takes the login only as parameters.
    Jdbc,
}

async fn reveal(context: &Context, name: &SecretKey) -> Result<String, Failure> {
    let request = RevealRequest { name: name.clone() };
    let done = context.write(routes::SECRETS_REVEAL, &context.environment()?.names(), &request).await?;
    crate::interrupt::clear_failure();
    let lost =
        || Failure::new(Code::Unavailable, "the answer with the login was lost", "the same command again");
    done.receipt.result.secret.ok_or_else(lost)
}

pub(super) async fn url(context: &Context, name: &Name, form: UrlForm) -> Result<(), Failure> {
    let mut values = secret_reference::Values::new();
    for secret in login_secrets(name) {
        values.insert(secret.clone(), reveal(context, &secret).await?);
    }
    let [user, password] = login_secrets(name).map(|secret| format!("${{secrets.{secret}|url}}"));
    let template = match form {
        UrlForm::Libpq => database::url(name.as_str(), &user, &password),
        UrlForm::Jdbc => {
            format!("jdbc:postgresql://{name}:{}/app?user={user}&password={password}", database::PORT)
        }
    };
    let mut room = usize::MAX;
    let url = secret_reference::expand(&template, &values, &mut room);
    let url = url.map_err(|error| Failure::local(error.to_string()))?;
    context.form.result(&serde_json::json!({ "url": url }), || url.clone());
    Ok(())
}

/// Gives the unused role a new password, moves the app to that role, and then locks the other one. The app can log in
/// wherever this is interrupted.
pub(super) async fn rotate(context: &Context, name: &Name) -> Result<(), Failure> {
    let env = context.environment()?;
    let [user, password] = login_secrets(name);
    let status = context.client.read(routes::SECRETS, &env.names()).await.map_err(Failure::of_read)?;
    let since = status.secrets.iter().find(|row| row.name == user).map(|row| row.version);
    if let Some(behind) = status.instances.iter().find(|it| it.version.is_some() && it.version < since) {
        let what = format!(
            "an instance of {} may still use the login from before the last rotation",
            behind.process
        );
        return Err(Failure::new(
            Code::Conflict,
            what,
            "wait for its deploy, or replace it with: holdfast restart",
        ));
    }
    let old = reveal(context, &user).await?;
    let new = LOGIN_ROLES[usize::from(old == LOGIN_ROLES[0])];
    let secret = format!("{:032x}", OsRandom.u128());
    set_password(context, name, new, &secret).await?;
    let secrets = [(user, SecretText::new(new.to_owned())), (password, SecretText::new(secret))].into();
    let request = SecretsRequest { secrets, unset: <_>::default(), variables: None };
    context.form.note(&format!(
        "Moving the app from the role {old} to {new}. The old password works until this command has finished, \
         so run it again if it is interrupted."
    ));
    let done = context.write(routes::SECRETS_SET, &env.names(), &request).await?;
    write_progress::finish(context, Some(&env), done).await?;
    if reveal(context, &login_secrets(name)[0]).await? != new {
        return Err(Failure::new(
            Code::Conflict,
            "the login was changed again meanwhile",
            "the same command again",
        ));
    }
    set_password(context, name, &old, "").await?;
    context.form.note("✓ The old password no longer works. Open sessions last until the database restarts.");
    Ok(())
}

async fn set_password(context: &Context, name: &Name, role: &str, password: &str) -> Result<(), Failure> {
    let line = format!("{password}\n");
    match exec::piped(context, name, script(&["set-password", role]), line.as_bytes(), tokio::io::sink())
        .await?
    {
        0 => Ok(()),
        _ => Err(failed(format!("the password of {role} was not changed"))),
    }
}
