//! Submits the form of an action: one call to the API, sent once.

use crate::{
    actions::{Action, FormResult, IF_MATCH, RejectedForm},
    form_fields::{FORM_BODY, FormData, KIND_UNKNOWN, VALUE_FORM_BODY_BYTES},
    forms,
    layout::{self, Refresh},
    login,
    page_context::{ApiResult, PageContext, body_of, encoded, parse},
    pages::{self, new_app},
    session_path,
    submit_results::{self, CONFIRM, EXPLAINED, TYPED},
};
use axum::{
    body::Body,
    extract::{Path, Request},
    response::Response,
};
use holdfast_api::{Code, ConfirmedBy, Outcome, Problem, routes};
use holdfast_server_http::browser::{Browser, FormOutcome, read_form};
use holdfast_types::ValueKind;
use serde_json::Value;

/// How long the result of an action waits for the page that it is shown on.
const RENDER_AGAIN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

/// `POST /do/{action}`: checks a submitted form, and calls the API operation of its action.
pub(crate) async fn submit(page: PageContext, Path(key): Path<String>, request: Request) -> Response {
    let Some(action) = pages::find(&key) else {
        let problem = Problem::new(Code::NotFound, format!("there is no form {}", encoded(&key)));
        return page.render("Not found", Refresh::Never, Err(problem.into()));
    };

    let (parts, body) = request.into_parts();
    let limit = if action.takes_value() { VALUE_FORM_BODY_BYTES } else { FORM_BODY };
    let mut form = match read_form(limit, &parts.headers, body).await {
        Ok(fields) => FormData(fields),
        Err(problem) => return incomplete_form_page(&page, action, *problem),
    };

    let browser =
        Browser { http: &page.console.http, headers: &parts.headers, connection: &parts.extensions };
    if let Err(problem) = browser.check_origin() {
        let outcome = FormOutcome::refused(&problem, None);
        return outcome.attach_to(page.render(action.title, Refresh::Never, Err(problem)));
    }

    // A guarded action takes two submits. The first only asks the API to explain what the action would do.
    let is_explanation = action.is_guarded() && form.get(EXPLAINED).is_empty();

    // The next three calls all run, even if one fails, and the first error is reported. The page that shows a refusal
    // needs the field that `fill_in_current_kind` adds to the form.
    let org_check = check_org(&page, &form);
    let kind_lookup = fill_in_current_kind(&page, action, &mut form).await;
    let base_check = new_app::check_base(&page, &form).await;
    let mut all_checks = org_check.and(kind_lookup).and(base_check);
    if all_checks.is_ok() {
        all_checks = check_fields(action, &form, is_explanation);
    }
    if let Err(problem) = all_checks {
        let outcome = FormOutcome::refused(&problem, Some(page.actor));
        let is_sent = false;
        return outcome.attach_to(refusal_page(&page, action, &form, &problem, is_sent).await);
    }

    match call(&page, action, &form, is_explanation).await {
        Ok(response) => response,
        Err(problem) => {
            let is_sent = !is_explanation;
            refusal_page(&page, action, &form, &problem, is_sent).await
        }
    }
}

/// `GET /do/{action}`: a reload of a result leads to the action's page in the menu.
pub(crate) async fn reloaded(page: PageContext, Path(key): Path<String>) -> Response {
    login::redirect(&session_path::path(&page.csrf, pages::menu_path(&key)))
}

/// The response to a form that did not arrive whole.
fn incomplete_form_page(page: &PageContext, action: &Action, problem: Problem) -> Response {
    let hint = match (problem.code, action.takes_value()) {
        (Code::BodyTooLarge, true) => "use the command line, which reads it from a file",
        (Code::BodyTooLarge, false) => "make it shorter",
        _ => "reload the page and send the form again",
    };
    let problem = problem.with_hint(hint);
    let outcome = FormOutcome::refused(&problem, Some(page.actor));
    outcome.attach_to(page.render(action.title, Refresh::Never, Err(problem.into())))
}

/// Fills in the present kind of a value, if the form says that its kind is unchanged.
///
/// The field stays empty where the API would infer the same kind, so that a new value which is sent again is the same
/// request.
async fn fill_in_current_kind(page: &PageContext, action: &Action, form: &mut FormData) -> ApiResult<()> {
    let path_params = [form.get("namespace"), form.get("key")];
    if !has_value_without_kind(action, form) || path_params.contains(&"") {
        return Ok(());
    }

    let has_lines = form.exact("value").contains(char::is_control);
    let inferred = if has_lines { ValueKind::Text } else { ValueKind::String };
    match page.get(&routes::VALUE, &path_params, "").await {
        Ok(row) if row.kind != inferred => {
            form.0.retain(|(name, _)| name != "kind");
            form.0.push(("kind".to_owned(), row.kind.to_string()));
            Ok(())
        }
        Ok(_) => Ok(()),
        // The key is new, or not valid: then the write says so.
        Err(problem) if matches!(problem.code, Code::NotFound | Code::InvalidRequest) => Ok(()),
        Err(problem) => Err(Box::new(problem.with_outcome(Outcome::NotExecuted))),
    }
}

fn has_value_without_kind(action: &Action, form: &FormData) -> bool {
    action.takes_value() && form.has("kind") && form.get("kind").is_empty()
}

/// All tabs of a session have one org. After a switch in another tab, a form would take its secrets to that org.
fn check_org(page: &PageContext, form: &FormData) -> ApiResult<()> {
    if !form.has(forms::ORG) || form.get(forms::ORG) == page.org() {
        return Ok(());
    }
    let detail = format!("this form is from another org than {}; nothing was sent", page.org());
    Err(Problem::new(Code::PreconditionFailed, detail).with_hint("switch back to its org").into())
}

/// Checks what can be checked before anything is sent.
fn check_fields(action: &Action, form: &FormData, is_explanation: bool) -> ApiResult<()> {
    if let Some(why) = action.fault(form) {
        return Err(Problem::new(Code::InvalidValue, format!("{why}; nothing was sent")).into());
    }
    let name = action.name_to_confirm(form);
    if is_explanation || form.get(CONFIRM).is_empty() || form.get(TYPED) == name {
        return Ok(());
    }
    let problem =
        Problem::new(Code::AcknowledgementRequired, format!("type {name} to confirm; nothing was sent"));
    Err(problem.with_hint("request a new explanation and type the name").into())
}

/// Calls the API for a form, and renders its answer: the explanation of a guarded action, or the result.
async fn call(
    page: &PageContext,
    action: &Action,
    form: &FormData,
    is_explanation: bool,
) -> ApiResult<Response> {
    let response = page.send(api_request(page, action, form, is_explanation)).await?;
    let body = body_of(response).await.map_err(|problem| Box::new(name_field(action, form, *problem)))?;
    if is_explanation {
        let content = submit_results::explanation(page, action, form, &parse(&body)?);
        return Ok(page.render(action.title, Refresh::Never, Ok(content)));
    }

    // The result is shown above the page of the form, except that of a guarded action. That has left its page for the
    // explanation, and may have removed what the page shows.
    let result = if body.is_empty() { Value::Null } else { parse(&body)? };
    if !action.is_guarded() {
        let next_url = crate::actions::filled(form.get(forms::NEXT_PAGE), form).filter(|url| !url.is_empty());
        let url = next_url.as_deref().unwrap_or(form.get(forms::PAGE));
        let rendering =
            page.render_again(url, FormResult::Done(submit_results::notice(action, form, &result)));
        if let Ok(Some(response)) = tokio::time::timeout(RENDER_AGAIN_TIMEOUT, rendering).await {
            return Ok(response);
        }
    }

    let content = submit_results::done(action, form, &result);
    Ok(page.render(action.title, Refresh::Never, Ok(content)))
}

fn api_request(
    page: &PageContext,
    action: &Action,
    form: &FormData,
    is_explanation: bool,
) -> axum::http::Result<Request> {
    let explain = if is_explanation { format!("?{}", routes::EXPLAIN_FLAG) } else { String::new() };
    let mut request = Request::builder()
        .method(action.operation.method)
        .uri(format!("{}{explain}", action.path(form, page.org())))
        .header(routes::IDEMPOTENCY_KEY, form.get(forms::REQUEST));

    if !form.get(IF_MATCH).is_empty() {
        request = request.header("if-match", format!("\"{}\"", form.get(IF_MATCH)));
    }
    if action.is_guarded() && !is_explanation && !form.get(CONFIRM).is_empty() {
        request = request.header(routes::CONFIRM, form.get(CONFIRM));
        request = request.header(routes::CONFIRMED_BY, ConfirmedBy::Person.as_str());
    }

    let body = match action.request_body(form) {
        Value::Null => Body::empty(),
        json => Body::from(json.to_string()),
    };
    request.body(body)
}

/// The response to a form that was not executed: its page again, with the input, or else a page with the problem.
async fn refusal_page(
    page: &PageContext,
    action: &'static Action,
    form: &FormData,
    problem: &Problem,
    is_sent: bool,
) -> Response {
    let mut form = form.clone();
    if may_be_secret(page, action, &form, problem.code).await {
        form.0.push((KIND_UNKNOWN.to_owned(), "yes".to_owned()));
    }

    let again = if form.get(EXPLAINED).is_empty() && problem.outcome == Outcome::NotExecuted {
        let rejected = RejectedForm { action, form: form.without_secret(), problem: problem.clone() };
        page.render_again(form.get(forms::PAGE), FormResult::Rejected(Box::new(rejected))).await
    } else {
        None
    };
    let response = again.unwrap_or_else(|| {
        let content = submit_results::failed(page, action, &form, problem, is_sent);
        page.render(action.title, Refresh::Never, Ok(content))
    });
    layout::with_status(response, problem)
}

/// Whether a value without a kind could be a secret. It is not shown again then.
async fn may_be_secret(page: &PageContext, action: &Action, form: &FormData, refused: Code) -> bool {
    if !has_value_without_kind(action, form) {
        return false;
    }
    match refused {
        // The kind was known before these were checked.
        Code::VersionConflict | Code::SchemaViolated | Code::ReviewRequired => false,
        // A change can propose a secret where the namespace has none.
        _ if form.has("change") => true,
        Code::Conflict => false,
        Code::InvalidRequest => {
            match page.get(&routes::VALUE, &[form.get("namespace"), form.get("key")], "").await {
                Ok(row) => row.kind == ValueKind::Secret,
                Err(problem) => problem.code != Code::InvalidRequest,
            }
        }
        _ => true,
    }
}

/// Names the form's field where the API names a position in the request body.
fn name_field(action: &Action, form: &FormData, problem: Problem) -> Problem {
    let Some(error) = &problem.body_error else { return problem };
    let Some(field) = last_field(&action.request_body(form).to_string(), error.column) else {
        return problem;
    };
    let why = &error.message;
    let expected = why.rsplit_once(", expected ").map_or("", |(_, expected)| expected);
    let detail = if ["u8", "u32", "u64"].contains(&expected) {
        format!("{field}: {:?} is not a valid number for this field", form.get(&field))
    } else {
        format!("{field}: {why}")
    };
    Problem { title: "Invalid input".to_owned(), detail, path: Some(field), ..problem }
}

/// The last field of a JSON object that begins before a column.
fn last_field(body: &str, column: usize) -> Option<String> {
    let read = body.get(..column)?;
    // A quote inside of a text has a backslash before it.
    let mut ends = read.rmatch_indices("\":").map(|(at, _)| at).filter(|at| !read[..*at].ends_with('\\'));
    let end = ends.next()?;
    let start = read[..end].rfind('"')? + 1;
    Some(read[start..end].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::action_tests::{action, form};

    #[test]
    fn error_names_field_instead_of_body_position() {
        let form = form(&[
            ("key", "k"),
            ("kind", "text"),
            ("value", "a\":b"),
            ("note", "n"),
            ("replicas", "many"),
            ("approvals", "two"),
        ]);
        let number = |text| format!("invalid type: string {text:?}, expected u32");
        for (key, typed, path, why, detail) in [
            ("write-value", "\"k\"", "key", "it is bad".to_owned(), "key: it is bad"),
            ("write-value", "\"a\\\":b\"", "value", "it is bad".to_owned(), "value: it is bad"),
            (
                "scale",
                "\"many\"",
                "replicas",
                number("many"),
                "replicas: \"many\" is not a valid number for this field",
            ),
            (
                "set-rules",
                "\"two\"",
                "approvals",
                number("two"),
                "approvals: \"two\" is not a valid number for this field",
            ),
        ] {
            let column = action(key).request_body(&form).to_string().find(typed).expect(typed) + typed.len();
            let body_error =
                Some(Box::new(holdfast_api::BodyError { line: 1, column, message: why.to_string() }));
            let problem =
                Problem { body_error, ..Problem::new(Code::InvalidRequest, "the body cannot be read") };
            let named = name_field(action(key), &form, problem);
            assert_eq!((named.path.as_deref(), named.detail.as_str()), (Some(path), detail));
        }
        let other = Problem::new(Code::InvalidRequest, "it has no name").with_path("name");
        assert_eq!(name_field(action("scale"), &form, other.clone()), other);
    }
}
