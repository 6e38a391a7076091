//! Logins at routes, and maintenance: who gets a ticket or a link, where a ticket goes, and what edges are told.

use crate::http_api::{
    console::{Visitor, enter},
    test_server::*,
};
use holdfast_api::{
    ApplyRequest, Client, ClientError, Code, DeployRequest, GrantRequest, Password, PersonChange,
    PersonRequest, TokenRequest, TokenRole, VisitQuery, routes,
};
use holdfast_domain::{
    Command, DeployCommand, DeployFailure,
    certificates::{CertificateCommand, CertificateEvent},
};
use holdfast_os::{
    Clock as _,
    visit_tickets::{self, hash_secret},
};
use holdfast_types::{
    DurationMs, Generation, RouteId,
    maintenance::Notice,
    plan::EdgePlan,
    visit::{Session, TICKET_TTL},
};
use reqwest::StatusCode;
use serde_json::json;

const STATE: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";

pub async fn name_console(api: &TestServer) {
    let host = Some("console.test".parse().expect("a host"));
    api.submit(Command::Certificate(CertificateCommand::Record(CertificateEvent::ConsoleNamed { host })))
        .await;
}

/// The query with which an edge would send a visitor of this host to the console.
pub fn visit_query(route: RouteId, host: &str) -> VisitQuery {
    VisitQuery { route, host: host.parse().expect("a host name"), port: None, state: STATE.to_owned() }
}

/// `shop` and `blog` have a login each, below one domain.
struct Fixture {
    api: TestServer,
    shop: RouteId,
    blog: RouteId,
}

impl Fixture {
    async fn new() -> Self {
        let api = TestServer::with_master_key().await;
        name_console(&api).await;
        let shop = apply_with_login(&api, "shop").await;
        let blog = apply_with_login(&api, "blog").await;
        Self { api, shop, blog }
    }

    async fn token_on(&self, role: TokenRole, app: &str) -> Client {
        let on = vec![format!("app:main/{app}").parse().expect("a scope")];
        let made =
            self.api.write(routes::TOKEN_CREATE, &[], &TokenRequest { on, ..token_request(role) }).await;
        self.api.client(&made.expect("made").result.secret.expect("a secret"))
    }

    /// Ann may visit `shop`, and has logged in to the console.
    async fn ann(&self) -> Visitor<'_> {
        let on = vec!["app:main/shop".parse().expect("a scope")];
        let request = PersonRequest { on, ..user_request("ann", TokenRole::Visitor) };
        self.api.write(routes::MEMBER_ADD, &[], &request).await.expect("added");
        self.log_ann_in().await
    }

    async fn grant_ann(&self, role: Option<TokenRole>, app: &str) {
        let on = vec![format!("app:main/{app}").parse().expect("a scope")];
        self.api.write(routes::MEMBER_GRANT, &[&"ann"], &GrantRequest { role, on }).await.expect("changed");
    }

    async fn log_ann_in(&self) -> Visitor<'_> {
        Visitor::of(&self.api, &enter(&self.api, None, &[("name", "ann"), ("password", PASSWORD)]).await)
    }

    /// The ticket for `shop` that the console hands to a browser.
    async fn ticket(&self, visitor: &Visitor<'_>) -> String {
        let page = format!("/visit?route={}&host=shop.apps.test&state={STATE}&to=%2Fcart", self.shop);
        let answer = visitor.get(&page).await;
        let target = answer.headers()["refresh"].to_str().expect("text");
        let ticket = target.strip_prefix("0;url=https://shop.apps.test/.well-known/holdfast/login?ticket=");
        ticket.and_then(|rest| rest.strip_suffix("&to=%2Fcart")).expect(target).to_owned()
    }

    async fn edge_plan(&self) -> EdgePlan {
        self.api.node(NODE_ONE).edge_poll(Generation::ZERO).await.expect("an answer").expect("a plan")
    }

    async fn session(&self, ticket: &str) -> Session {
        let key = self.edge_plan().await.login.and_then(|login| login.public_key).expect("a key");
        visit_tickets::verify(&key, ticket).expect("a valid ticket")
    }

    async fn would_edges_admit(&self, session: &Session) -> bool {
        let login = self.edge_plan().await.login.expect("routes with a login");
        let visitor = login.visitors.iter().find(|visitor| visitor.id == session.visitor);
        visitor.is_some_and(|it| it.may_visit(&login.envs[&session.env], session.login, self.api.clock.now()))
    }
}

async fn apply_with_login(api: &TestServer, app: &str) -> RouteId {
    let host = format!("{app}.apps.test");
    let mut request = ApplyRequest::new(name("prod"), shop(IMAGE).manifest);
    request.manifest.app = name(app);
    request.manifest.routes =
        serde_json::from_value(json!([{ "host": host, "process": "web", "login": true }])).expect("routes");
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");

    let state = api.core.state();
    *state.route_keys.iter().find(|(key, _)| key.to_string().contains(&host)).expect("its route").1
}

async fn visit(client: &Client, query: &VisitQuery) -> Result<String, ClientError> {
    Ok(client.read_with(routes::VISIT, &[], query).await?.url)
}

#[tokio::test]
async fn owner_of_another_app_gets_no_ticket_and_no_redirect() {
    let it = Fixture::new().await;
    let neighbour = it.token_on(TokenRole::Admin, "blog").await;
    let own =
        visit(&neighbour, &visit_query(it.blog, "blog.apps.test")).await.expect("a ticket for its own app");
    assert!(own.starts_with("https://blog.apps.test/.well-known/holdfast/login?ticket="), "{own}");

    for client in [&neighbour, &it.api.client(FOREIGN)] {
        for route in [it.shop, it.blog, RouteId::from_u128(1)] {
            assert_eq!(code(visit(client, &visit_query(route, "shop.apps.test")).await), Code::Forbidden);
        }
    }

    // The neighbour makes Ann open links of its choice.
    let ann = it.ann().await;
    for (route, rest) in [
        (it.shop, "host=blog.apps.test"),
        (it.blog, "host=blog.apps.test"),
        (it.shop, "host=elsewhere.test"),
        (it.shop, "host=shop.apps.test&port=15000"),
    ] {
        let answer = ann.get(&format!("/visit?route={route}&{rest}&state={STATE}")).await;
        assert!(answer.status().is_client_error() && !answer.headers().contains_key("refresh"), "{rest}");
        assert!(!ann.text(answer).await.contains("ticket="), "{rest}");
    }
}

#[tokio::test]
async fn visitor_sees_nothing_but_the_sites() {
    let it = Fixture::new().await;
    let ann = it.ann().await;
    assert!(ann.page("/").await.contains("visit"));
    assert_eq!(ann.get("/apps/shop/prod").await.status(), StatusCode::FORBIDDEN);

    let script = it.token_on(TokenRole::Visitor, "shop").await;
    assert_eq!(code(script.read(routes::ENV, SHOP_PROD).await), Code::Forbidden);
    assert_eq!(code(script.read(routes::MAINTENANCE_LINKS, SHOP_PROD).await), Code::Forbidden);

    // A ticket is no credential for the API.
    let ticket = it.ticket(&ann).await;
    assert_eq!(code(it.api.client(&ticket).read(routes::WHOAMI, &[]).await), Code::Unauthenticated);

    // Edges can recognise only the tokens that are for visiting.
    let visitors = it.edge_plan().await.login.expect("a plan").visitors;
    let with_hash: Vec<&str> =
        visitors.iter().filter(|it| it.token_hash.is_some()).map(|it| &*it.name).collect();
    assert_eq!(with_hash, ["token:visitor"]);
}

#[tokio::test]
async fn session_is_renewed_until_a_new_password_or_a_revoked_role_ends_it() {
    let it = Fixture::new().await;
    let edge = it.api.node(NODE_ONE);
    let ticket = it.ticket(&it.ann().await).await;
    let session = it.session(&ticket).await;
    assert!(it.would_edges_admit(&session).await);

    it.api.clock.advance(DurationMs::from_secs(7200));
    let renewed = edge.renew_ticket(ticket.clone()).await.expect("renewed");
    let expires = it.api.clock.now().plus(TICKET_TTL);
    assert_eq!(it.session(&renewed).await, Session { expires, ..session.clone() });
    assert_eq!(code(it.api.node(NODE_TWO).renew_ticket(ticket.clone()).await), Code::Forbidden);

    it.grant_ann(Some(TokenRole::Visitor), "blog").await;
    assert!(it.would_edges_admit(&session).await);

    // The role ends, and a new one does not bring the session back.
    for role in [None, Some(TokenRole::Viewer)] {
        let generation = it.edge_plan().await.generation;
        it.grant_ann(role, "shop").await;
        assert!(it.edge_plan().await.generation > generation && !it.would_edges_admit(&session).await);
        assert_eq!(code(edge.renew_ticket(renewed.clone()).await), Code::InvalidRequest);
    }

    let ticket = it.ticket(&it.log_ann_in().await).await;
    let session = it.session(&ticket).await;
    let generation = it.edge_plan().await.generation;
    assert!(it.would_edges_admit(&session).await);
    let change = PersonChange { role: None, password: Some(Password::new("another long password")) };
    it.api.write(routes::MEMBER_SET, &[&"ann"], &change).await.expect("changed");
    assert!(it.edge_plan().await.generation > generation && !it.would_edges_admit(&session).await);
    assert_eq!(code(edge.renew_ticket(ticket).await), Code::InvalidRequest);
}

#[tokio::test]
async fn each_maintenance_has_its_own_link_and_edges_get_only_its_hash() {
    let it = Fixture::new().await;
    let api = &it.api;
    let viewer = it.token_on(TokenRole::Viewer, "shop").await;

    let mut keys = Vec::new();
    for _ in 0..2 {
        api.write(routes::MAINTENANCE_ON, SHOP_PROD, &Notice::default()).await.expect("on");
        let links = api.owner().read(routes::MAINTENANCE_LINKS, SHOP_PROD).await.expect("links").links;
        let (_, key) = links[0]
            .split_once("https://shop.apps.test/.well-known/holdfast/maintenance?key=")
            .expect("a link");

        let reworded = Notice { message: Some("Later".to_owned()), ..Notice::default() };
        api.write(routes::MAINTENANCE_ON, SHOP_PROD, &reworded).await.expect("changed");
        let plan = it.edge_plan().await;
        assert_eq!(
            plan.maintenance.values().map(|it| it.key_hash).collect::<Vec<_>>(),
            [Some(hash_secret(key.as_bytes()))]
        );

        let status = viewer.read(routes::ENV, SHOP_PROD).await.expect("a status");
        assert_eq!(status.maintenance.expect("shown").message.as_deref(), Some("Later"));
        assert_eq!(code(viewer.read(routes::MAINTENANCE_LINKS, SHOP_PROD).await), Code::Forbidden);

        api.order(routes::MAINTENANCE_OFF, SHOP_PROD).await.expect("off");
        keys.push(key.to_owned());
    }
    assert_ne!(keys[0], keys[1]);
    assert!(api.owner().read(routes::MAINTENANCE_LINKS, SHOP_PROD).await.expect("links").links.is_empty());
}

#[tokio::test]
async fn new_image_does_not_open_what_a_failed_deploy_has_closed() {
    let api = TestServer::with_master_key().await;
    name_console(&api).await;
    api.apply_to("prod", IMAGE, Some("shop.apps.test")).await;
    let deploy = api.core.state().envs[&api.env()].rolling.expect("a deploy");
    for step in [
        DeployCommand::StartRolling { deploy },
        DeployCommand::CutOver { deploy },
        DeployCommand::Succeed { deploy },
    ] {
        api.submit(Command::Deploy(step)).await;
    }

    apply_with_login(&api, "shop").await;
    let deploy = api.core.state().envs[&api.env()].rolling.expect("a deploy");
    let failure = DeployFailure::Deadline { waiting: "web".into() };
    api.submit(Command::Deploy(DeployCommand::Fail { deploy, failure })).await;

    let request = DeployRequest { image: "registry.test/shop:2".to_owned(), process: None };
    let deploy = api.write(routes::DEPLOY, SHOP_PROD, &request).await.expect("accepted").result.deploy;
    let deploy = deploy.expect("a deploy");
    for step in [DeployCommand::StartRolling { deploy }, DeployCommand::CutOver { deploy }] {
        api.submit(Command::Deploy(step)).await;
    }
    let logins: Vec<bool> =
        api.core.state().routes_of(api.env()).map(|(_, route)| route.rules.login).collect();
    assert_eq!(logins, [true]);
}
