//! Follows the audit log.

use crate::{
    Client, ClientError,
    audit::{AuditNews, AuditQuery},
    routes,
};
use futures_util::{Stream, StreamExt as _};

impl Client {
    /// Streams audit rows until the connection ends, each with the cursor to resume from.
    pub async fn audit_stream(
        &self,
        query: &AuditQuery,
    ) -> Result<impl Stream<Item = Result<(String, AuditNews), ClientError>> + Send + use<>, ClientError>
    {
        let response = self.wire.send(self.wire.stream(routes::AUDIT.path()).query(query)).await?;
        Ok(self.wire.messages(response).map(|message| {
            let (wire, message) = message?;
            Ok((message.id.clone().unwrap_or_default(), wire.read(&message.data)?))
        }))
    }
}
