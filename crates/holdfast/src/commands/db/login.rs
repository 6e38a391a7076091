//! `db url` and `db rotate-password`

use super::failed;
use crate::{
    commands::{exec, write_progress},
    context::Context,
    failure::Failure,
};
use holdfast_api::{Code, RevealRequest, SecretText, SecretsRequest, routes};
use holdfast_os::{OsRandom, Random as _};
use holdfast_types::{
    Name, SecretKey,
    database::{self, LOGIN_ROLES, login_secrets, script},
    secret_reference,
};
use std::collections::BTreeMap;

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
    let secret = done.receipt.result.secret;
    secret.ok_or_else(|| {
        Failure::new(Code::Unavailable, "the answer with the login was lost", "the same command again")
    })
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

/// Rotates the password with which the app logs in to the database `name`.
///
/// The database has two login roles. This gives the unused role a new password, moves the app to that role, and then
/// locks the old role. So the app can still log in if the command is interrupted at any step.
pub(super) async fn rotate(context: &Context, name: &Name) -> Result<(), Failure> {
    let env = context.environment()?;
    let [user_key, password_key] = login_secrets(name);

    let status = context.client.read(routes::SECRETS, &env.names()).await.map_err(Failure::of_read)?;
    // Each rotation rewrites the secret `user_key`, so its version is the version of the last rotation.
    let rotated_in_version = status.secrets.iter().find(|row| row.name == user_key).map(|row| row.version);

    // An instance from before the last rotation still uses the role that is about to get a new password. So refuse.
    let outdated_instance =
        status.instances.iter().find(|instance| match (instance.version, rotated_in_version) {
            (Some(version), Some(rotated_in_version)) => version < rotated_in_version,
            _ => false,
        });
    if let Some(instance) = outdated_instance {
        let process = &instance.process;
        let what = format!("an instance of {process} may still use the login from before the last rotation");
        let hint = "wait for its deploy, or replace it with: holdfast restart";
        return Err(Failure::new(Code::Conflict, what, hint));
    }

    let old_role = reveal(context, &user_key).await?;
    let new_role = if old_role == LOGIN_ROLES[0] { LOGIN_ROLES[1] } else { LOGIN_ROLES[0] };
    let new_password = format!("{:032x}", OsRandom.u128());
    set_password(context, name, new_role, &new_password).await?;

    let secrets = BTreeMap::from([
        (user_key.clone(), SecretText::new(new_role.to_owned())),
        (password_key, SecretText::new(new_password)),
    ]);
    let request = SecretsRequest { secrets, unset: Default::default(), variables: None };
    context.form.note(&format!(
        "Moving the app from the role {old_role} to {new_role}. The old password works until this command has finished, \
         so run it again if it is interrupted."
    ));
    let done = context.write(routes::SECRETS_SET, &env.names(), &request).await?;
    write_progress::finish(context, Some(&env), done).await?;

    // Another rotation may have moved the app back to the old role, which must then stay open.
    let current_role = reveal(context, &user_key).await?;
    if current_role != new_role {
        let what = "the login was changed again meanwhile";
        return Err(Failure::new(Code::Conflict, what, "the same command again"));
    }

    // An empty password locks the role.
    set_password(context, name, &old_role, "").await?;
    context.form.note("✓ The old password no longer works. Open sessions last until the database restarts.");
    Ok(())
}

async fn set_password(context: &Context, name: &Name, role: &str, password: &str) -> Result<(), Failure> {
    let line = format!("{password}\n");
    let command = script(&["set-password", role]);
    match exec::piped(context, name, command, line.as_bytes(), tokio::io::sink()).await? {
        0 => Ok(()),
        _ => Err(failed(format!("the password of {role} was not changed"))),
    }
}
