//! Sessions: logging in with a name and a password.

use crate::{
    Client, ClientError, Enrolment, EnrolmentRequest, LoginAnswer, LoginRequest, OwnTokenRequest, Receipt,
    client::Wire, routes,
};
use holdfast_types::RequestId;
use reqwest::{Method, RequestBuilder, header};

/// A session that was opened with a name and a password. Only the server that opened it knows it.
#[derive(Clone, Debug)]
pub struct Session {
    wire: Wire,
    cookie: Cookie,
    /// Identifies this client at the next login. It grants nothing.
    pub device: Option<String>,
    /// The server's answer to the login, which names the user.
    pub answer: LoginAnswer,
}

/// A session cookie, whose debug output hides the value.
#[derive(Clone)]
struct Cookie(String);

impl std::fmt::Debug for Cookie {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Cookie(…)")
    }
}

/// See [`ClientError`] for failures.
impl Client {
    /// Opens a session, with the `device` of an earlier one if there is one.
    pub async fn login(&self, request: &LoginRequest, device: Option<&str>) -> Result<Session, ClientError> {
        let wire = self.wire.clone().without_secret();
        let mut call = wire.call(Method::POST, routes::LOGIN.path()).json(request);
        if let Some(device) = device {
            call = call.header(header::COOKIE, device);
        }
        let response = wire.send(call).await?;
        let wire = wire.current();

        // The first cookie is that of the session, and the second that of the device.
        let headers = response.headers().get_all(header::SET_COOKIE);
        let mut cookies =
            headers.iter().filter_map(|value| Some(value.to_str().ok()?.split(';').next()?.to_owned()));
        let Some(cookie) = cookies.next() else {
            return Err(wire.bad_answer(response.status(), "missing session cookie".into()));
        };
        let device = cookies.next();

        let answer = wire.answer(response).await?;
        Ok(Session { wire, cookie: Cookie(cookie), device, answer })
    }

    /// Gets the secret of a new second factor. A login with its id and its first code switches it on.
    pub async fn begin_enrolment(
        &self,
        request: &EnrolmentRequest,
        device: Option<&str>,
    ) -> Result<Enrolment, ClientError> {
        let wire = self.wire.clone().without_secret();
        let mut call = wire.call(Method::POST, routes::LOGIN_ENROL.path()).json(request);
        if let Some(device) = device {
            call = call.header(header::COOKIE, device);
        }
        wire.json(call).await
    }
}

impl Session {
    /// Creates a token of the user.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn create_token(
        &self,
        id: RequestId,
        request: &OwnTokenRequest,
    ) -> Result<Receipt, ClientError> {
        let call = self.call(routes::OWN_TOKENS.path()).header(routes::IDEMPOTENCY_KEY, id.to_string());
        self.wire.json(call.json(request)).await
    }

    /// Ends the session.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn logout(self) -> Result<(), ClientError> {
        self.wire.send(self.call(routes::LOGOUT.path())).await.map(drop)
    }

    fn call(&self, path: &str) -> RequestBuilder {
        let call = self.wire.call(Method::POST, path).header(header::COOKIE, &self.cookie.0);
        call.header(header::ORIGIN, &self.wire.server).header(routes::CSRF, &self.answer.csrf)
    }
}
