//! Asks what an apply would change.

use crate::{
    Client, ClientError,
    apply::{ApplyRequest, PlanAnswer, PlanQuery},
    routes,
};
use holdfast_types::Name;
use reqwest::Method;

impl Client {
    /// What an apply would change. Writes nothing.
    pub async fn plan(&self, org: &Name, request: &ApplyRequest) -> Result<PlanAnswer, ClientError> {
        let call = self.wire.call(Method::POST, &routes::APPLY.filled(&[org]));
        self.wire.json(call.query(&PlanQuery { plan: true }).json(request)).await
    }
}
