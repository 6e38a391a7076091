//! Chromium visits both apps over one connection.

use super::Shop;
use crate::apps::TIMEOUT;
use crate::browser::driver::{Browser, Launcher, trust_flag};
use holdfast_testkit::{Outcome, wait_for};
use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    thread,
};

/// Proxies only connections with alpha's SNI, so beta is reachable only by reusing a connection to alpha.
fn only_to_alpha(edge: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let pass = move |mut client: TcpStream| -> io::Result<()> {
        let mut hello = vec![0; 5];
        client.read_exact(&mut hello)?;
        let length = u16::from_be_bytes([hello[3], hello[4]]);
        (&client).take(length.into()).read_to_end(&mut hello)?;
        if !String::from_utf8_lossy(&hello).contains("alpha.shop.test") {
            return Ok(());
        }
        let edge = TcpStream::connect(("127.0.0.1", edge))?;
        (&edge).write_all(&hello)?;
        let copy = |mut from: &TcpStream, mut to: &TcpStream| {
            io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Write))
        };
        thread::scope(|scope| {
            scope.spawn(|| copy(&client, &edge));
            copy(&edge, &client)
        })
    };
    thread::spawn(move || {
        listener.incoming().flatten().for_each(|client| drop(thread::spawn(move || pass(client))))
    });
    port
}

pub fn each_app_answers_for_itself(shop: &Shop) -> Outcome {
    let trusted = trust_flag(&shop.platform.dir().join("cert.pem"));
    let flags = [&trusted, "--host-resolver-rules=MAP *.shop.test 127.0.0.1", "--no-proxy-server"];
    let browser = Browser::start_with(&Launcher::local(), &flags);
    let edge = shop.platform.tls_port();
    let apps = ["alpha", "beta", "alpha"];
    let port = only_to_alpha(edge);
    let visit = |app: &str| {
        browser.try_go(&format!("https://{app}.shop.test:{port}/")).ok()?;
        let protocol = browser.script("return performance.getEntriesByType('navigation')[0].nextHopProtocol");
        let text = browser.page_text();
        (!text.contains("ERR_")).then(|| format!("{text} by {}", protocol.as_str().unwrap_or_default()))
    };
    // Retry: Chromium drops its connections when other tests change the machine's network.
    let seen = wait_for("three pages over one connection", TIMEOUT, || {
        apps.map(visit).into_iter().collect::<Option<Vec<_>>>()
    })?;
    assert_eq!(seen, apps.map(|app| format!("{app} at {app}.shop.test by h2")));
    for app in ["alpha", "beta"] {
        let talk = format!(
            "const done = arguments[0], socket = new WebSocket('wss://{app}.shop.test:{edge}/socket');
             socket.onopen = () => socket.send('from a page');
             socket.onmessage = message => done(message.data);
             socket.onclose = () => done(null);"
        );
        let answer = wait_for("a WebSocket", TIMEOUT, || {
            // Open an HTTP/2 connection first, which the WebSocket may reuse.
            browser.try_go(&format!("https://{app}.shop.test:{edge}/")).ok()?;
            browser.script_async(&talk).as_str().map(str::to_owned)
        })?;
        assert_eq!(answer, format!("{app} from a page"));
    }
    Ok(())
}
