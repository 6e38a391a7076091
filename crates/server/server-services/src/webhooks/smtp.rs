//! Hands one mail to an SMTP server, with `lettre`.
//!
//! This drives the library's connection, and not its transport, which would resolve the server's name again after the
//! egress policy has checked it.
//!
//! Invariants:
//! - A login is sent only over TLS, to a server whose certificate has the name in the channel's URL.
//! - No error quotes the server's answer, so a channel cannot be used to read the greeting of another service.

use super::targets::{MailTarget, Security};
use holdfast_egress::{Verifier, error_chain, is_inside};
use holdfast_types::DurationMs;
use lettre::{
    Address, Message,
    transport::smtp::{
        self,
        authentication::{Credentials, DEFAULT_MECHANISMS},
        client::{AsyncSmtpConnection, TlsParameters},
        commands,
        extension::ClientId,
    },
};
use rustls::{
    client::danger::ServerCertVerifier as _,
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

/// How long the delivery of one mail may take. Some servers delay their greeting by several seconds against spam.
/// `lettre` bounds only the time for connecting.
const MAIL_TIMEOUT: DurationMs = DurationMs::from_secs(30);
/// How long one address of a server may take to accept a connection. Then the next address is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the server may take to answer `QUIT`. The mail is delivered by then.
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);
/// The ports that may be used on the internet: those of SMTP, and those that providers offer where these are blocked.
const MAIL_PORTS: [u16; 6] = [25, 465, 587, 2465, 2525, 2587];

/// A mail that is ready to be sent.
pub(crate) struct Mail {
    pub(super) target: MailTarget,
    pub(super) message: Message,
    pub(super) required: Required,
}

/// The recipients that the server must accept for a mail to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Required {
    AllRecipients,
    AnyRecipient,
}

/// A step of the conversation with a mail server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Connecting, and the greeting.
    Connection,
    /// The upgrade to TLS.
    StartTls,
    /// The check of the server's certificate.
    Certificate,
    /// The command `AUTH`.
    Login,
    /// The command `MAIL`, with this address.
    Sender(Address),
    /// The command `RCPT`, with this address.
    Recipient(Address),
    /// The command `DATA`, and the mail itself.
    Content,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connection => f.write_str("the connection"),
            Self::StartTls => f.write_str("STARTTLS"),
            Self::Certificate => f.write_str("the check of the server's certificate"),
            Self::Login => f.write_str("the login"),
            Self::Sender(address) => write!(f, "the sender {address}"),
            Self::Recipient(address) => write!(f, "the recipient {address}"),
            Self::Content => f.write_str("the message"),
        }
    }
}

/// Why a mail was not delivered.
#[derive(Debug, thiserror::Error)]
pub enum MailError {
    /// The server is on the internet, and its port is not one for mail.
    #[error("port {0} is not a port for mail; on the internet, use one of {MAIL_PORTS:?}")]
    Port(u16),
    /// The server cannot encrypt the connection.
    #[error("the mail server does not offer STARTTLS, so nothing was sent")]
    NoStartTls,
    /// The server has answered a step with an error.
    #[error("the mail server refused {step} with the code {code}")]
    Refused {
        /// What the server has refused.
        step: Step,
        /// The reply code of SMTP.
        code: u16,
    },
    /// The server has closed the connection, or has answered something else than SMTP.
    #[error(
        "the mail server did not answer {0} in SMTP; check the port, and whether it needs smtps: or smtp:"
    )]
    NotSmtp(Step),
    /// The network or TLS has failed.
    #[error("{step} failed: {why}")]
    Failed {
        /// What has failed.
        step: Step,
        /// The error, with its causes.
        why: String,
    },
    /// The conversation has taken too long.
    #[error(
        "the mail server did not answer within {MAIL_TIMEOUT}; check the port, and whether it needs smtps: or smtp:"
    )]
    Timeout,
}

impl MailError {
    fn new(step: Step, error: &smtp::Error) -> Self {
        match error.status() {
            Some(code) => Self::Refused { step, code: code.into() },
            None if error.is_response() => Self::NotSmtp(step),
            None => Self::Failed { step, why: error_chain(error) },
        }
    }
}

/// Adds the port to those addresses of a server that may be contacted there. The egress policy has allowed `addresses`.
///
/// So an address that is not on the internet is in a network that an operator has opened, and any port is allowed there.
pub(super) fn sockets(addresses: &[IpAddr], port: u16) -> Result<Vec<SocketAddr>, MailError> {
    let mut sockets = Vec::new();
    for &address in addresses {
        if MAIL_PORTS.contains(&port) || is_inside(address) {
            sockets.push(SocketAddr::new(address, port));
        }
    }
    if sockets.is_empty() { Err(MailError::Port(port)) } else { Ok(sockets) }
}

/// Sends a mail once, through the first of `sockets` that accepts a connection.
///
/// `authorities` are certificates in DER that are trusted in addition to those of this machine.
pub(super) async fn send(
    mail: &Mail,
    sockets: &[SocketAddr],
    authorities: &[Vec<u8>],
) -> Result<(), MailError> {
    let conversation = async {
        let mut connection = connect(&mail.target, sockets, authorities).await?;
        transfer(&mut connection, mail).await?;
        Ok::<_, MailError>(connection)
    };
    let mut connection =
        tokio::time::timeout(MAIL_TIMEOUT.into(), conversation).await.map_err(|_| MailError::Timeout)??;

    let _already_delivered = tokio::time::timeout(QUIT_TIMEOUT, connection.quit()).await;
    Ok(())
}

/// Opens a connection, encrypts it, and logs in.
async fn connect(
    target: &MailTarget,
    sockets: &[SocketAddr],
    authorities: &[Vec<u8>],
) -> Result<AsyncSmtpConnection, MailError> {
    // Some providers refuse the library's default name, which is the loopback address.
    let client_name = ClientId::Domain(target.from.domain().to_owned());
    let initial_tls = match target.security {
        Security::Tls => Some(tls_parameters(target)?),
        Security::StartTls | Security::Plain => None,
    };
    let mut connection =
        AsyncSmtpConnection::connect_tokio1(sockets, Some(CONNECT_TIMEOUT), &client_name, initial_tls, None)
            .await
            .map_err(|error| MailError::new(Step::Connection, &error))?;

    if target.security == Security::StartTls {
        if !connection.can_starttls() {
            return Err(MailError::NoStartTls);
        }
        let tls = tls_parameters(target)?;
        connection
            .starttls(tls, &client_name)
            .await
            .map_err(|error| MailError::new(Step::StartTls, &error))?;
    }

    if connection.is_encrypted() {
        verify_server(&connection, target, authorities).await?;
    }
    if let Some(login) = &target.login {
        assert!(connection.is_encrypted(), "a target without TLS has no login");
        let credentials = Credentials::new(login.user.clone(), login.password.clone());
        connection
            .auth(DEFAULT_MECHANISMS, &credentials)
            .await
            .map_err(|error| MailError::new(Step::Login, &error))?;
    }
    Ok(connection)
}

/// The library takes no verifier of ours. So it checks only that the server has the key of its certificate, and
/// [`verify_server`] checks that certificate before anything but `EHLO` is sent.
fn tls_parameters(target: &MailTarget) -> Result<TlsParameters, MailError> {
    let builder = TlsParameters::builder(target.server_name().to_owned());
    let builder = builder.dangerous_accept_invalid_certs(true).dangerous_accept_invalid_hostnames(true);
    builder.build_rustls().map_err(|error| MailError::new(Step::Connection, &error))
}

async fn verify_server(
    connection: &AsyncSmtpConnection,
    target: &MailTarget,
    authorities: &[Vec<u8>],
) -> Result<(), MailError> {
    let failed = |error: &dyn std::error::Error| MailError::Failed {
        step: Step::Certificate,
        why: error_chain(error),
    };
    let chain = connection.certificate_chain().map_err(|error| failed(&error))?;
    let chain: Vec<CertificateDer<'static>> = chain.into_iter().map(Into::into).collect();
    let authorities: Vec<CertificateDer<'static>> = authorities.iter().cloned().map(Into::into).collect();
    let name = ServerName::try_from(target.server_name().to_owned()).map_err(|error| failed(&error))?;

    // Reading the authorities of this machine takes some time.
    let verified = tokio::task::spawn_blocking(move || {
        let (own, issuers) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        Verifier::new(&authorities)?.verify_server_cert(own, issuers, &name, &[], UnixTime::now())
    });
    verified.await.map_err(|error| failed(&error))?.map(drop).map_err(|error| failed(&error))
}

/// Sends the envelope and the content. The library's own `send` would give up at the first refused recipient.
async fn transfer(connection: &mut AsyncSmtpConnection, mail: &Mail) -> Result<(), MailError> {
    let MailTarget { from, to, .. } = &mail.target;
    let sender = commands::Mail::new(Some(from.clone()), Vec::new());
    connection.command(sender).await.map_err(|error| MailError::new(Step::Sender(from.clone()), &error))?;

    let mut refused_count = 0;
    for recipient in to {
        let Err(error) = connection.command(commands::Rcpt::new(recipient.clone(), Vec::new())).await else {
            continue;
        };
        refused_count += 1;

        let error = MailError::new(Step::Recipient(recipient.clone()), &error);
        let may_skip = mail.required == Required::AnyRecipient && matches!(error, MailError::Refused { .. });
        if !may_skip || refused_count == to.len() {
            return Err(error);
        }
        tracing::warn!(%error, "an alert is not sent to one of its recipients");
    }

    connection.command(commands::Data).await.map_err(|error| MailError::new(Step::Content, &error))?;
    connection
        .message(&mail.message.formatted())
        .await
        .map_err(|error| MailError::new(Step::Content, &error))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mail_ports_are_contacted_on_the_internet() {
        let public = IpAddr::from([1, 1, 1, 1]);
        let allowed_by_operator = IpAddr::from([10, 0, 0, 1]);
        assert_eq!(sockets(&[public], 587).expect("a mail port"), [SocketAddr::new(public, 587)]);
        assert!(matches!(sockets(&[public], 5432), Err(MailError::Port(5432))));
        assert_eq!(
            sockets(&[public, allowed_by_operator], 1025).expect("an opened network"),
            [SocketAddr::new(allowed_by_operator, 1025)]
        );
    }
}
