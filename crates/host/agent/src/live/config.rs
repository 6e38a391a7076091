//! Configuration of instances: available before they start, updated without a restart, and kept without a server.

use super::*;
use holdfast_api::{ClientError, ConfigNews, ConfigNewsPage, WatchQuery};
use holdfast_client::{News, Server};
use holdfast_types::{EventId, ValueKind};

/// Serves one value, which is the number of its event.
#[derive(Debug, Default)]
pub(super) struct FakeConfig {
    port: watch::Sender<u64>,
    is_gone: AtomicBool,
}

impl FakeConfig {
    fn news(&self, after: Option<EventId>) -> Result<Vec<ConfigNews>, ClientError> {
        let event = *self.port.borrow();
        if self.is_gone.load(Ordering::Relaxed) || event == 0 {
            return Err(unreachable("gone"));
        }
        if after == Some(EventId::new(event)) {
            return Ok(Vec::new());
        }
        let row = fixtures::value_row(event, "web/port", ValueKind::Number, event.into());
        Ok(vec![fixtures::config_news(event, vec![row])])
    }
}

/// The configuration API, as the agent calls it.
#[derive(Debug)]
pub(super) struct FakeConfigServer(pub(super) Arc<FakeConfig>);

#[async_trait]
impl Server for FakeConfigServer {
    fn name(&self) -> String {
        "test".into()
    }

    async fn page(&self, query: &WatchQuery) -> Result<ConfigNewsPage, ClientError> {
        let news = self.0.news(query.after)?;
        let after = news.last().map_or(query.after.unwrap_or_default(), |last| last.event);
        Ok(fixtures::config_page(news, after))
    }

    async fn stream(&self, query: &WatchQuery) -> Result<News, ClientError> {
        let fake_config = Arc::clone(&self.0);
        let at = query.after;
        let later = tokio_stream(self.0.port.subscribe()).flat_map(move |_| {
            let news = fake_config
                .news(at)
                .map_or_else(|error| vec![Err(error)], |news| news.into_iter().map(Ok).collect());
            futures_util::stream::iter(news)
        });
        Ok(later.boxed())
    }
}

/// Serves the files below `/run/config`.
fn reader() -> Instance {
    let mut app = web();
    app.spec.command = ["/bin/httpd", "-f", "-p", "8080", "-h", "/run/config"].map(str::to_owned).into();
    app.spec.config = vec!["shop/prod".parse().expect("a namespace")];
    app.spec.health.as_mut().expect("a probe").path = Some("/shop.prod/values.json".into());
    app
}

async fn reads(app: &Instance, port: u64) {
    let start = Instant::now();
    loop {
        let text = fetch(app, "/shop.prod/values/web/port").await.unwrap_or_default();
        if text.ends_with(&format!("\r\n\r\n{port}")) {
            return;
        }
        assert!(start.elapsed() < TIMEOUT, "it never reads {port}: {text}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until the copy of an event is on disk, and returns it.
async fn copy(host: &Host, event: u64) -> (std::path::PathBuf, String) {
    let path = host.paths().config.join("copies/acme.shop.prod.config");
    let read = || std::fs::read_to_string(&path).unwrap_or_default();
    wait_until("its copy is on disk", || read().contains(&format!("\"event\":{event},"))).await;
    let text = read();
    (path, text)
}

#[tokio::test]
async fn fm_cfg9_config_updates_live_and_survives_power_loss() {
    let mut host = Host::new();
    let app = reader();
    let id = app.id;
    let fake_config = Arc::clone(&host.control.config);
    host.start_agent().await;
    host.control.declare(&[&app]);
    let why = host.control.wait_blocked(id, Reason::ConfigMissing).await;
    assert!(format!("{why:?}").contains("shop/prod"), "{why:?}");
    fake_config.port.send_replace(1);
    host.control.wait_ready(id).await;
    reads(&app, 1).await;
    let pid = host.pid(id);
    fake_config.port.send_replace(2);
    reads(&app, 2).await;
    assert_eq!(host.pid(id), pid, "not restarted");
    let (_, older) = copy(&host, 2).await;
    host.kill_agent().await;
    fake_config.port.send_replace(3);
    reads(&app, 2).await;
    host.start_agent().await;
    reads(&app, 3).await;
    assert_eq!(host.pid(id), pid, "adopted, and up to date again");
    let (path, _) = copy(&host, 3).await;
    fake_config.is_gone.store(true, Ordering::Relaxed);
    host.control.is_gone.store(true, Ordering::Relaxed);
    // The files are written from the copy. An older copy does not replace newer files.
    let mounts = host.paths().config.join("mounts");
    let losses: [&dyn Fn() -> std::io::Result<()>; 2] =
        [&|| std::fs::remove_dir_all(&mounts), &|| std::fs::write(&path, &older)];
    for lose in losses {
        host.kill_agent().await;
        host.cut_power(id);
        lose().expect("it was there");
        host.start_agent().await;
        reads(&app, 3).await;
    }
}

#[tokio::test]
async fn an_instance_cannot_write_its_configuration() {
    let mut host = Host::new();
    let mut app = script("touch /run/config/x || echo refused; exec sleep 1000");
    app.spec.config = vec!["shop/prod".parse().expect("a namespace")];
    host.control.config.port.send_replace(1);
    host.start_instances(&[&app]).await;
    host.wait_output(app.id, "refused").await;
    host.control.declare(&[]);
    host.control.wait_collected(app.id).await;
}
