//! `users second-factor`, and the part of `login` that asks for a code or sets up a factor.
//!
//! Codes are read as passwords are, and never from an argument: a recovery code stays valid until it is used.

use super::write_progress;
use crate::{args::declarations::Uses, context::Context, failure::Failure, output, password};
use clap::Subcommand;
use holdfast_api::{
    ClientError, EnrolmentRequest, LoginRequest, LoginStep, Password, SecondFactorProof,
    SecondFactorRequirement, SecondFactorStatus, Session, routes,
};
use holdfast_types::Name;
use qrcodegen::{QrCode, QrCodeEcc};
use std::io::{IsTerminal, Write as _};

/// The codes that a user at a terminal may try in one login.
const CODE_ATTEMPTS: u32 = 3;
/// The light modules that a scanner needs around a QR code.
const QUIET_ZONE: i32 = 4;
/// Makes the terminal draw black on white, whatever its theme is.
const BLACK_ON_WHITE: &str = "\x1b[30;107m";
const DEFAULT_COLOURS: &str = "\x1b[0m";

#[derive(Debug, Subcommand)]
pub enum SecondFactorVerb {
    /// Show whether you have a second factor, and how many recovery codes are left
    #[command(add = Uses::READ)]
    Status,
    /// Replace your recovery codes; the password and a code are prompted for, or read as two lines from standard input
    #[command(add = Uses::WRITE)]
    RecoveryCodes,
    /// Switch off your second factor; the password and a code are prompted for, or read as two lines from standard input
    #[command(add = Uses::WRITE)]
    Disable,
    /// Remove the second factor of a user who has lost it; the user's tokens and sessions from the password end
    #[command(add = Uses::WRITE)]
    Reset {
        /// The name of the user
        name: Name,
    },
    /// Require a second factor of each user who has a role in the org and logs in by password
    #[command(add = Uses::WRITE | Uses::ORG)]
    Require {
        /// Stop requiring it
        #[arg(long)]
        off: bool,
    },
}

/// Runs a command of `users second-factor`.
pub async fn run(context: &Context, verb: SecondFactorVerb) -> Result<(), Failure> {
    let done = match verb {
        SecondFactorVerb::Status => {
            let status = context.read(routes::OWN_SECOND_FACTOR, &[]).await?;
            context.form.print(&status, || print_status(&status));
            return Ok(());
        }
        SecondFactorVerb::RecoveryCodes => {
            let done = context.write(routes::OWN_RECOVERY_CODES, &[], &ask_proof()?).await?;
            // In text mode, print the new codes instead of the receipt.
            if let Some(codes) = &done.receipt.result.secret
                && context.form.is_text()
            {
                print_recovery_codes(codes.split(' '));
                return Ok(());
            }
            done
        }
        SecondFactorVerb::Disable => {
            context.write(routes::OWN_SECOND_FACTOR_DISABLE, &[], &ask_proof()?).await?
        }
        SecondFactorVerb::Reset { name } => {
            context.write(routes::MEMBER_SECOND_FACTOR_RESET, &[&name], &()).await?
        }
        SecondFactorVerb::Require { off } => {
            let requirement = SecondFactorRequirement { required: !off };
            context.write(routes::SECOND_FACTOR_REQUIRE, &[&context.org], &requirement).await?
        }
    };
    write_progress::print_receipt(context, done).await
}

/// Logs in with a password, and goes through the step that the server asks for after it.
pub async fn log_in(
    context: &Context,
    request: LoginRequest,
    device: Option<&str>,
) -> Result<Session, Failure> {
    let problem = match context.client.login(&request, device).await {
        Ok(session) => return Ok(session),
        Err(ClientError::Problem(problem)) => problem,
        Err(error) => return Err(Failure::of_read(error)),
    };

    match LoginStep::asked_by(&problem) {
        Some(LoginStep::Code) => log_in_with_code(context, request, device).await,
        Some(LoginStep::Enrolment) => {
            output::note(&output::sentence(&problem.detail));
            enrol(context, request, device).await
        }
        None => Err(Failure::of_read(ClientError::Problem(problem))),
    }
}

/// Sets up a second factor, and logs in with its first code.
pub async fn enrol(
    context: &Context,
    mut request: LoginRequest,
    device: Option<&str>,
) -> Result<Session, Failure> {
    let begin = EnrolmentRequest { name: request.name.clone(), password: request.password.clone() };
    let enrolment = context.client.begin_enrolment(&begin, device).await.map_err(Failure::of_read)?;

    if std::io::stderr().is_terminal() {
        output::note("Scan this QR code with an authenticator app, or type the key into it.");
        // The key follows, so the user can do without the picture.
        let _unwritten = std::io::stderr().write_all(qr_code(enrolment.uri.reveal()).as_bytes());
    }
    output::note(&format!("Key for your authenticator app: {}", enrolment.secret.reveal()));
    output::note(
        "Its first code switches the second factor on. That ends your other logins, and revokes your tokens.",
    );

    request.enrolment = Some(enrolment.id);
    let session = log_in_with_code(context, request, device).await?;

    if context.form.is_text() && !session.answer.recovery_codes.is_empty() {
        print_recovery_codes(session.answer.recovery_codes.iter().map(Password::reveal));
    }
    Ok(session)
}

async fn log_in_with_code(
    context: &Context,
    mut request: LoginRequest,
    device: Option<&str>,
) -> Result<Session, Failure> {
    let mut attempts_left = if std::io::stdin().is_terminal() { CODE_ATTEMPTS } else { 1 };
    loop {
        request.code = Some(ask_code()?);
        attempts_left -= 1;

        match context.client.login(&request, device).await {
            Err(ClientError::Problem(problem))
                if attempts_left > 0 && LoginStep::asked_by(&problem) == Some(LoginStep::Code) =>
            {
                output::note(&output::sentence(&problem.detail));
            }
            result => return result.map_err(Failure::of_read),
        }
    }
}

fn ask_proof() -> Result<SecondFactorProof, Failure> {
    let password = password::ask("password: ")?;
    let code = ask_code()?;
    Ok(SecondFactorProof { password, code })
}

fn ask_code() -> Result<Password, Failure> {
    password::ask("code: ").map_err(|_| {
        let hint = "type the code of your authenticator app, or pipe it in as the line after the password";
        Failure::usage("the code of a second factor is needed, and none was given", hint)
    })
}

fn print_status(status: &SecondFactorStatus) {
    if status.enabled {
        output::line("Your logins by password ask for a code.");
        output::line(&format!("Unused recovery codes: {}", status.recovery_codes_left));
    } else {
        output::line("You have no second factor. Set one up with: holdfast login NAME --enrol --replace");
    }

    if let Some(org) = &status.required_by {
        output::line(&format!("Org {org} requires a second factor."));
    }
}

fn print_recovery_codes<'a>(codes: impl Iterator<Item = &'a str>) {
    output::note("Save these recovery codes. Each stands in for your app once, and they are shown only now.");
    for code in codes {
        output::line(code);
    }
}

/// A text as a QR code for a terminal. One character shows two modules, one above the other.
fn qr_code(text: &str) -> String {
    let Ok(code) = QrCode::encode_text(text, QrCodeEcc::Low) else { return String::new() };
    let end = code.size() + QUIET_ZONE;

    let mut picture = String::new();
    for y in (-QUIET_ZONE..end).step_by(2) {
        picture.push_str(BLACK_ON_WHITE);
        for x in -QUIET_ZONE..end {
            picture.push(match (code.get_module(x, y), code.get_module(x, y + 1)) {
                (true, true) => '█',
                (true, false) => '▀',
                (false, true) => '▄',
                (false, false) => ' ',
            });
        }
        picture.push_str(DEFAULT_COLOURS);
        picture.push('\n');
    }
    picture
}
