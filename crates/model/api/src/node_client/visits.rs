//! An edge has the sessions of visitors renewed.

use crate::{ClientError, NodeClient, VisitTicket, routes};
use reqwest::Method;

impl NodeClient {
    /// Exchanges a valid ticket for one that expires later.
    ///
    /// # Errors
    /// See [`ClientError`]. A server refuses a ticket that has expired, or whose visitor has lost the role.
    pub async fn renew_ticket(&self, ticket: String) -> Result<String, ClientError> {
        let wire = self.wire();
        let call = wire.call(Method::POST, routes::NODE_VISIT_RENEW.path()).json(&VisitTicket { ticket });
        let renewed: VisitTicket = wire.json(call).await?;
        Ok(renewed.ticket)
    }
}
