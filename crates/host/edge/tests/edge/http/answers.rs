//! What an edge reports of the answers of instances, and its own requests.

use super::*;
use holdfast_types::answers::{HttpOutcome, InstanceAnswers, ProbeState};
use std::sync::{Mutex, atomic::Ordering::SeqCst};

/// The heads of the probes that an app has got.
type Probes = Arc<Mutex<Vec<hyper::http::request::Parts>>>;

/// An app that answers all requests with one status.
async fn app_with_status(status: u16, probes: &Probes) -> Backend {
    let probes = Arc::clone(probes);
    app(1, move |request| {
        let (head, _) = request.into_parts();
        if head.headers.get("user-agent").is_some_and(|agent| agent == "Holdfast-Probe") {
            probes.lock().expect("not poisoned").push(head);
        }
        std::future::ready(Response::builder().status(status).body(full("")).expect("a response"))
    })
    .await
}

/// An edge whose leader asks for answers.
async fn asked_site(routes: Vec<EdgeRoute>) -> Site {
    let site = Site::new(routes.clone()).await;
    site.control.wants_answers.store(true, SeqCst);
    // A new plan is acknowledged at once, and the answer to that lease asks for answers.
    site.publish(site.plan(2, routes)).await;
    site
}

fn reported(site: &Site) -> Option<InstanceAnswers> {
    site.control.lease()?.answers?.into_values().flatten().next()
}

#[tokio::test]
async fn failed_visit_is_confirmed_by_probes_that_are_not_counted() {
    let probes = Probes::default();
    let site = asked_site(vec![route(HOST, &[&app_with_status(500, &probes).await])]).await;
    let [mut client, _] = site.clients().await;
    assert_eq!(client.get(HOST).await.status, 500);

    until("the failure is confirmed", || {
        reported(&site)
            .and_then(|entry| entry.probe)
            .is_some_and(|probe| probe.state == ProbeState::Confirming)
    })
    .await;
    let entry = reported(&site).expect("a report");
    assert_eq!((entry.minute.failed, entry.minute.total), (1, 1));
    assert_eq!(entry.common_failure, Some(HttpOutcome::Status(500)));
    assert_eq!(site.edge.of("backend_opened_total", instance(1)), 1);
}

#[tokio::test]
async fn new_instance_is_probed_as_a_visitor_would_reach_it() {
    let probes = Probes::default();
    let name = "*.shop.test/api";
    let site = asked_site(vec![route(name, &[])]).await;
    let mut stripping = route(name, &[&app_with_status(302, &probes).await]);
    stripping.http.strip_path = true;
    site.publish(site.plan(3, vec![stripping])).await;

    until("the probe is reported", || reported(&site).is_some_and(|entry| entry.probe.is_some())).await;
    let probes = probes.lock().expect("not poisoned");
    let [head] = &probes[..] else { panic!("{probes:?}") };
    assert_eq!((head.method.as_str(), head.uri.path()), ("GET", "/"));
    for (name, value) in
        [("host", "www.shop.test"), ("x-forwarded-proto", "https"), ("x-forwarded-prefix", "/api")]
    {
        assert_eq!(head.headers[name], value);
    }
}
