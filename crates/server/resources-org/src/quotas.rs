//! Quotas and ceilings. The path of an org's limits names no org, and that of an app's no app: neither sets its own.

use holdfast_api::{Page, QuotaRequest, QuotaRow};
use holdfast_domain::{
    Command, State,
    quotas::{QuotaCommand, usage},
};
use holdfast_server_http::{Read, Result, Write, lookup::AppRef};
use holdfast_types::{
    Name, OrgId,
    quota::{Amounts, Resource},
};

/// `GET …/quotas`: the org, then its apps, also deleted ones that still have limits.
pub(crate) async fn list(read: Read, org: OrgId) -> Result<Page<QuotaRow>> {
    let mut all = usage(&read.state, org);
    let limited = read.state.quotas.keys().filter(|(of, _)| *of == org).map(|(_, app)| app.clone());
    for app in limited.chain([None]) {
        all.entry(app).or_default();
    }
    Ok(read.page(all.into_iter().map(|(app, used)| {
        let key = format!("{org}/{}", app.as_ref().map_or("", Name::as_str));
        (key, row(&read.state, org, app, used))
    })))
}

/// `GET …/apps/{app}/quota`
pub(crate) async fn of_app(read: Read, app: AppRef) -> Result<QuotaRow> {
    let org = app.org;
    let app = Some(app.name);
    let used = usage(&read.state, org).remove(&app).unwrap_or_default();
    Ok(row(&read.state, org, app, used))
}

/// `POST /v1/quotas`
pub(crate) async fn set_of_org(write: Write<QuotaRequest>, (): ()) -> Result<Command> {
    let org = write.caller.org(&write.state, write.body.name.as_str())?;
    Ok(Command::Quota(QuotaCommand { org, app: None, limits: write.body.limits }))
}

/// `POST …/quotas`
pub(crate) async fn set_of_app(write: Write<QuotaRequest>, org: OrgId) -> Result<Command> {
    let QuotaRequest { name, limits } = write.body;
    Ok(Command::Quota(QuotaCommand { org, app: Some(name), limits }))
}

fn row(state: &State, org: OrgId, app: Option<Name>, mut used: Amounts) -> QuotaRow {
    for resource in Resource::SUMMED {
        used.entry(resource).or_default();
    }
    QuotaRow { limits: state.limits(org, app.as_ref()), app, used }
}
