//! An edge fetches its certificates.

use crate::{
    ClientError, NodeClient,
    certificates::{NodeCertificates, NodeCertificatesQuery},
    routes,
};
use holdfast_types::{Digest, plan::CertifiedKey};
use reqwest::Method;

impl NodeClient {
    /// The certificates with these fingerprints, at most [`holdfast_types::limits::CERTIFICATE_FETCH_BATCH_MAX`]. Those that the
    /// current plan of this edge does not name are left out.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn certificates(&self, fingerprints: &[Digest]) -> Result<Vec<CertifiedKey>, ClientError> {
        let fingerprints = fingerprints.iter().map(Digest::as_str).collect::<Vec<_>>().join(",");
        let wire = self.wire();
        let query = NodeCertificatesQuery { fingerprints };
        let call = wire.call(Method::GET, routes::NODE_CERTIFICATES.path()).query(&query);
        let answer: NodeCertificates = wire.json(call).await?;
        Ok(answer.certificates)
    }
}
