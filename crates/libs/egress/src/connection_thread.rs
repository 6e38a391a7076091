//! Keeps the connections to servers that a tenant has chosen off the threads of a role.
//!
//! A peer that sends faster than its response is parsed can occupy a thread for seconds. Our own listeners limit what a
//! connection reads in one turn, but reqwest gives no access to its sockets. So these connections share one thread, where
//! they can delay only each other.

use reqwest::{RequestBuilder, Response};
use std::{
    future::{pending, poll_fn},
    io,
    pin::pin,
    sync::LazyLock,
    thread,
};
use tokio::runtime::{Builder, Handle};

/// The runtime of that thread. A process that sends no such request never starts it.
static RUNTIME: LazyLock<io::Result<Handle>> = LazyLock::new(start_thread);

/// Sends a request as [`RequestBuilder::send`] does, with its connection on a separate thread.
///
/// If that thread cannot be started, the connection runs on the caller's runtime.
///
/// # Errors
/// Those of [`RequestBuilder::send`].
pub async fn send(request: RequestBuilder) -> reqwest::Result<Response> {
    let mut response = pin!(request.send());
    let Ok(runtime) = &*RUNTIME else { return response.await };

    // reqwest spawns the task of a connection on the runtime that is current while the request is polled.
    poll_fn(|context| {
        let _entered = runtime.enter();
        response.as_mut().poll(context)
    })
    .await
}

fn start_thread() -> io::Result<Handle> {
    // By default, a busy connection would get 61 turns before the runtime looks at the other sockets again.
    let runtime = Builder::new_current_thread().enable_all().event_interval(1).build()?;
    let handle = runtime.handle().clone();
    thread::Builder::new().name("egress".into()).spawn(move || runtime.block_on(pending::<()>()))?;
    Ok(handle)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Client, Policy};
    use reqwest::{Method, Url};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    #[tokio::test]
    async fn open_connection_has_no_task_on_the_runtime_of_the_caller() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url: Url = format!("http://{}/", listener.local_addr().expect("bound")).parse().expect("a URL");
        let client = Client::new(Policy::default().naming(&url), |builder| builder);
        let request = client.request(Method::GET, url, None).await.expect("it is allowed");

        let answer_with_head = async {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            stream.read_u8().await.expect("a request");
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n").await.expect("it is open");
            stream
        };
        let (response, mut stream) = tokio::join!(send(request), answer_with_head);
        assert_eq!(Handle::current().metrics().num_alive_tasks(), 0);

        stream.write_all(b"ok").await.expect("it is open");
        assert_eq!(response.expect("a response").bytes().await.expect("a body"), "ok");
    }
}
