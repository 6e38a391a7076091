use super::*;

const WEB: InstanceId = InstanceId::from_u128(1);
const OK: HttpOutcome = HttpOutcome::Status(200);
const ERROR: HttpOutcome = HttpOutcome::Status(500);

/// A route with one instance, and a clock.
#[derive(Default)]
struct Fixture {
    answers: RouteAnswers,
    now_ms: u64,
    open_requests: u32,
    next_probe_ms: Option<u64>,
    probes: u32,
}

impl Fixture {
    fn visit(&mut self, client: &str, path: &str, outcome: HttpOutcome) {
        let client = client.parse().expect("an address");
        let answer = Answer { instance: WEB, client, path: PathHash::of("GET", path), outcome };
        self.answers.record(answer, self.now_ms);
    }

    /// Lets time pass, in which each probe gets `page`.
    fn run(&mut self, seconds: u64, page: Option<HttpOutcome>) {
        for _ in 0..seconds {
            self.now_ms += 1000;
            self.answers.review(&[(WEB, self.open_requests)].into(), self.now_ms);
            if !self.answers.due_probes(self.now_ms).is_empty() {
                self.answers.begin_probes(WEB);
                self.next_probe_ms = Some(self.now_ms);
            }
            if self.next_probe_ms.is_some_and(|due_ms| due_ms <= self.now_ms) {
                self.probes += 1;
                let pause = self.answers.record_probe(WEB, page, self.now_ms);
                self.next_probe_ms = pause.map(|pause| self.now_ms + pause.as_millis() as u64);
            }
        }
    }

    /// A route that has served a visitor, and whose page was probed.
    fn serving(page: HttpOutcome) -> Self {
        let mut fixture = Self::default();
        fixture.visit("192.0.2.1", "/cart", OK);
        fixture.run(70, Some(page));
        fixture
    }

    fn entry(&self) -> InstanceAnswers {
        self.answers.report(self.now_ms)[0]
    }

    fn state(&self) -> Option<ProbeState> {
        Some(self.answers.report(self.now_ms).first()?.probe?.state)
    }
}

#[test]
fn one_failed_visit_is_confirmed_until_the_page_recovers() {
    let mut route = Fixture::serving(OK);
    assert!(route.answers.is_at_rest());

    route.visit("192.0.2.1", "/cart", ERROR);
    route.run(3, Some(ERROR));
    for _ in 0..100 {
        assert_eq!(route.state(), Some(ProbeState::Confirming));
        route.run(6, Some(OK));
        route.run(6, Some(ERROR));
    }

    route.run(20, Some(OK));
    assert_ne!(route.state(), Some(ProbeState::Confirming));
    route.run(20, Some(OK));
    assert!(route.answers.is_at_rest());
}

#[test]
fn page_that_has_always_failed_confirms_nothing() {
    let mut route = Fixture::serving(ERROR);
    route.visit("192.0.2.1", "/", ERROR);
    route.run(10, Some(ERROR));
    assert_eq!(route.state(), Some(ProbeState::Failing));

    let probes = route.probes;
    route.run(700, Some(ERROR));
    assert!(route.probes == probes && route.answers.is_at_rest());
}

#[test]
fn failing_page_without_visitors_confirms_nothing() {
    let mut route = Fixture::default();
    route.answers.record_joined(WEB, 0);
    route.run(60, Some(ERROR));
    assert_eq!(route.state(), Some(ProbeState::Failing));
}

#[test]
fn failures_are_widespread_from_three_clients_where_it_worked() {
    let mut route = Fixture::serving(OK);
    for number in 1..50 {
        route.visit(&format!("2001:db8::{number}"), "/cart", ERROR);
        route.visit("192.0.2.1", "/cart", ERROR);
        route.visit(&format!("198.51.100.{number}"), "/never", ERROR);
        route.visit(&format!("198.51.100.{number}"), "/cart", HttpOutcome::Status(501));
    }
    assert_eq!(route.entry().minute, RequestCounts { total: 196, failed: 147, widespread: 0, rejected: 49 });

    route.visit("192.0.2.2", "/cart", ERROR);
    assert_eq!(route.entry().minute.widespread, 1);
}

#[test]
fn waiting_requests_fail_only_if_the_page_hangs() {
    let mut route = Fixture::serving(OK);
    route.open_requests = 2;
    route.answers.record_abandoned(WEB, route.now_ms);
    route.run(20, Some(OK));
    assert_eq!(route.answers.report(route.now_ms), []);

    route.run(20, Some(HttpOutcome::TimedOut));
    assert_eq!(route.state(), Some(ProbeState::Confirming));
    assert_eq!((route.entry().minute.failed, route.entry().common_failure), (3, Some(HttpOutcome::TimedOut)));
}

#[test]
fn probes_end_when_the_app_falls_asleep() {
    let mut route = Fixture::serving(OK);
    route.visit("192.0.2.1", "/cart", ERROR);
    route.run(5, Some(ERROR));
    route.run(70, None);
    assert!(route.answers.is_at_rest());
}
