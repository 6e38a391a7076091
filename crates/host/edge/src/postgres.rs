//! PostgreSQL's way into TLS, so that `tls` routes lead to databases by name.
//!
//! A client first asks in plain text whether the server has TLS, and sends its ClientHello after the answer. The edge
//! says yes, reads the server name, and asks the backend the same question before it relays. See "SSL Session
//! Encryption" in PostgreSQL's "Frontend/Backend Protocol".

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// `SSLRequest`: its length, then 1234 and 5679.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
/// `GSSENCRequest`, which clients with a Kerberos ticket send first.
const GSS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30];

/// Whether these first bytes of a connection can be a request of PostgreSQL. A TLS record begins with 22.
pub fn begins(bytes: &[u8]) -> bool {
    bytes.first() == Some(&0)
}

/// Answers a client that has sent `first` until it may send its ClientHello. `None`: it does not ask for TLS.
pub async fn accept(client: &mut TcpStream, first: &[u8]) -> Option<()> {
    let mut request = [0; 8];
    // More than one request before the answer is not allowed.
    request.get_mut(..first.len())?.copy_from_slice(first);
    client.read_exact(&mut request[first.len()..]).await.ok()?;
    if request == GSS_REQUEST {
        client.write_all(b"N").await.ok()?;
        client.read_exact(&mut request).await.ok()?;
    }
    (request == SSL_REQUEST).then_some(())?;
    client.write_all(b"S").await.ok()
}

/// Sends `header` to a backend and asks it for TLS. `None`: it has none.
pub async fn connect(backend: &mut TcpStream, header: &[u8]) -> Option<()> {
    backend.write_all(&[header, &SSL_REQUEST].concat()).await.ok()?;
    (backend.read_u8().await.ok()? == b'S').then_some(())
}
