//! Copies files into and out of volumes.

use crate::{
    Client, ClientError,
    client::Wire,
    operation::PathParams,
    routes,
    volume_copy::{CopyQuery, LayerQuery, MEDIA},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use reqwest::{Method, RequestBuilder};
use std::convert::Infallible;

impl Client {
    /// The frames of files of a volume, for [`crate::volume_copy::consume`].
    ///
    /// # Errors
    /// As any call.
    pub async fn copy_out(
        &self,
        volume: PathParams<'_>,
        query: &CopyQuery,
    ) -> Result<impl Stream<Item = Result<Bytes, ClientError>> + Send + use<>, ClientError> {
        let request = self.wire.open(Method::POST, &routes::VOLUME_COPY_OUT.filled(volume));
        let request = request.query(&[("path", &query.path)]).query(&[("snapshot", query.snapshot)]);
        Ok(self.wire.bytes(self.wire.send(request.query(&[("backup", &query.backup)])).await?))
    }

    /// The frames of files of a layer, or of their listing.
    ///
    /// # Errors
    /// As any call.
    pub async fn read_layer(
        &self,
        layer: PathParams<'_>,
        query: &LayerQuery,
    ) -> Result<impl Stream<Item = Result<Bytes, ClientError>> + Send + use<>, ClientError> {
        let request = self.wire.open(Method::POST, &routes::LAYER_COPY_OUT.filled(layer));
        Ok(self.wire.bytes(self.wire.send(request.query(query)).await?))
    }

    /// Sends frames from [`crate::volume_copy::produce`] into a volume, and waits until their files are durable.
    ///
    /// # Errors
    /// As any call.
    pub async fn copy_in(
        &self,
        volume: PathParams<'_>,
        query: &CopyQuery,
        frames: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<(), ClientError> {
        let request = upload(&self.wire, &routes::VOLUME_COPY_IN.filled(volume), frames);
        self.wire.send(request.query(query)).await.map(drop)
    }
}

pub(crate) fn upload(
    wire: &Wire,
    path: &str,
    frames: impl Stream<Item = Bytes> + Send + 'static,
) -> RequestBuilder {
    let body = reqwest::Body::wrap_stream(frames.map(Ok::<_, Infallible>));
    wire.open(Method::POST, path).header("content-type", MEDIA).body(body)
}
