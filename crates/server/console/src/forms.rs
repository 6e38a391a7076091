//! Forms of actions. Each has its request id, made when it is rendered.

use crate::{
    actions::{Action, IF_MATCH, RejectedForm},
    components,
    form_fields::{Field, FormData, Kind},
    page_context::{PageContext, PageUrl, query},
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use holdfast_api::Problem;
use holdfast_server_http::browser::may;
use maud::{Html, html};
use sha2::{Digest as _, Sha256};

/// The forms of a page, with what the page knows for them.
#[derive(Clone, Default)]
pub(crate) struct Forms {
    hidden: Vec<(&'static str, String)>,
    values: Vec<(&'static str, String)>,
    choices: Vec<(&'static str, Vec<(String, String)>)>,
    omitted: &'static [&'static str],
    unavailable: Vec<(&'static str, String)>,
}

impl Forms {
    /// Sends a value with every form. A field of this name is not shown.
    pub(crate) fn hidden(mut self, name: &'static str, value: impl ToString) -> Self {
        self.hidden.push((name, value.to_string()));
        self
    }

    /// Sets the initial value of a field.
    pub(crate) fn value(mut self, name: &'static str, value: impl ToString) -> Self {
        self.values.push((name, value.to_string()));
        self
    }

    /// Adds choices to a field, each with its label. Forms with a choice of nothing are not shown.
    pub(crate) fn choices<V: ToString, L: ToString>(
        mut self,
        name: &'static str,
        choices: impl IntoIterator<Item = (V, L)>,
    ) -> Self {
        let choices = choices.into_iter().map(|(value, label)| (value.to_string(), label.to_string()));
        self.choices.push((name, choices.collect()));
        self
    }

    /// Leaves fields out.
    pub(crate) fn omit(self, omitted: &'static [&'static str]) -> Self {
        Self { omitted, ..self }
    }

    /// Shows why an action cannot be done now.
    pub(crate) fn unavailable(mut self, title: &'static str, why: impl ToString) -> Self {
        self.unavailable.push((title, why.to_string()));
        self
    }

    /// Leads to another page once the action is executed. Without this, the user stays on the form's page. `{name}` in
    /// the URL stands for the value of that field.
    pub(crate) fn next_page(self, url: impl ToString) -> Self {
        self.hidden(NEXT_PAGE, url)
    }

    /// A section with the forms of those actions that the user has access to, each folded.
    pub(crate) fn show(
        &self,
        page: &PageContext,
        actions: impl IntoIterator<Item = &'static Action>,
    ) -> Html {
        let actions: Vec<&'static Action> = actions.into_iter().collect();
        let has_access = actions.iter().any(|action| may(&page.user.roles, &action.operation));
        let is_read_only = !actions.is_empty() && !has_access;
        let forms = self.collapsed(page, actions);
        html! {
            div #acts data-renewed {
                @if is_read_only || !components::is_empty(&forms) || !self.unavailable.is_empty() {
                    section .card.acts aria-labelledby="acts-heading" {
                        h2 #acts-heading { "Actions" }
                        @if is_read_only { p .note { "None: your role has read access only." } }
                        (forms)
                        @if !self.unavailable.is_empty() {
                            h3 { "Not available now" }
                            dl { @for (title, why) in &self.unavailable { dt { (title) } dd { (why) } } }
                        }
                    }
                }
            }
        }
    }

    /// The folded forms alone. In a `.toolbar`, each is a button that opens a panel.
    pub(crate) fn collapsed(
        &self,
        page: &PageContext,
        actions: impl IntoIterator<Item = &'static Action>,
    ) -> Html {
        html! {
            @for action in actions.into_iter().filter(|action| self.is_available(page, action)) {
                details .act open[page.entered(action).is_some() || page.url.param(OPEN) == action.key] {
                    summary id={ (action.key) "-summary" } { (action.title) }
                    div { (self.form(page, action)) }
                }
            }
        }
    }

    /// The form of one action, not folded. Nothing if the user has no access to it.
    pub(crate) fn open(&self, page: &PageContext, action: &Action) -> Html {
        html! { @if self.is_available(page, action) { div id={ (action.key) "-summary" } { (self.form(page, action)) } } }
    }

    /// One button that sends the hidden values; a page can have many of one action. Nothing if the user has no access.
    pub(crate) fn button(&self, page: &PageContext, action: &Action, label: &str) -> Html {
        html! {
            @if may(&page.user.roles, &action.operation) {
                form .inline method="post" action={ "/do/" (action.key) } {
                    (hidden_fields(page, &self.hidden_pairs(page)))
                    button title=(action.note) { (label) }
                }
            }
        }
    }

    fn is_available(&self, page: &PageContext, action: &Action) -> bool {
        may(&page.user.roles, &action.operation) && self.has_choices(action)
    }

    fn hidden_pairs(&self, page: &PageContext) -> Vec<(String, String)> {
        let mut pairs: Vec<_> =
            self.hidden.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        pairs.push((PAGE.to_owned(), page.url.with(OPEN, "")));
        pairs
    }

    /// Whether each choice in the form of an action has at least one option.
    fn has_choices(&self, action: &Action) -> bool {
        let shown_fields = action.fields.iter().filter(|field| self.is_shown(field));
        let mut choices = shown_fields.filter(|field| matches!(field.kind, Kind::Choice(_)));
        choices.all(|field| !self.options(field).is_empty())
    }

    fn is_shown(&self, field: &Field) -> bool {
        !self.omitted.contains(&field.name) && !self.hidden.iter().any(|(name, _)| *name == field.name)
    }

    fn options<'a>(&'a self, field: &Field) -> Vec<(&'a str, &'a str)> {
        let Kind::Choice(fixed) = field.kind else { return Vec::new() };
        let added =
            self.choices.iter().filter(|(name, _)| *name == field.name).flat_map(|(_, choices)| choices);
        fixed.iter().copied().chain(added.map(|(value, label)| (value.as_str(), label.as_str()))).collect()
    }

    fn initial<'a>(&'a self, field: &Field) -> &'a str {
        let value = self.values.iter().find(|(name, _)| *name == field.name);
        let value = value.map_or(field.initial, |(_, value)| value);
        match self.options(field).first() {
            Some((first, _)) if value.is_empty() => first,
            _ => value,
        }
    }

    /// Renders the form of an action, followed by the command line that does the same.
    fn form(&self, page: &PageContext, action: &Action) -> Html {
        let fields: Vec<_> = action.fields.iter().filter(|field| self.is_shown(field)).collect();
        let mut hidden = self.hidden_pairs(page);

        // The form shows its command with placeholders for the fields, as in `holdfast scale PROCESS=REPLICAS`.
        let placeholders = fields.iter().map(|field| (field.name.to_owned(), field.name.to_uppercase()));
        let example_input = FormData(hidden.iter().cloned().chain(placeholders).collect());

        // A write with `If-Match` is refused if another user has changed the resource meanwhile. The form then has to
        // tell which fields this user has edited, so it carries a digest of each initial value.
        let is_conditional = hidden.iter().any(|(name, _)| name == IF_MATCH);
        if is_conditional {
            for field in &fields {
                hidden.push((digest_field(field.name), digest(self.initial(field))));
            }
        }

        let entered = page.entered(action);
        let needs_login = action.operation.needs_reauthentication && !page.is_reauthenticated;

        // While a new login is needed, the form is shown only if it holds input that the user would otherwise lose.
        let shows_form = !needs_login || entered.is_some();
        html! {
            @if needs_login { (log_in_again(page, action)) }
            @if shows_form {
                form method="post" action={ "/do/" (action.key) } {
                    (hidden_fields(page, &hidden))
                    div .fields { @for field in fields { (self.input(action.key, field, entered)) } }
                    p .note { (action.note) @if action.is_guarded() { " You will be asked to confirm." } }
                    button .primary { (action.title) }
                    (components::command(&action.command_line(&example_input)))
                }
            }
        }
    }

    /// Renders a form field with its label. If the form is shown again after a refusal, `entered` holds what the user
    /// submitted.
    fn input(&self, action_key: &str, field: &Field, entered: Option<&FormData>) -> Html {
        let name = field.name;
        let id = format!("{action_key}-{name}");

        // Keep the user's input only in fields that they edited. Other fields show the current value, so that
        // submitting the form again does not revert a change by another user.
        let value = match entered {
            Some(form) if is_untouched(form, name) => self.initial(field),
            Some(form) => form.exact(name),
            None => self.initial(field),
        };

        // A field that is missing from `entered` held a secret, which is not shown again. The field becomes required,
        // because submitting it empty would overwrite the stored value.
        let must_be_retyped = entered.is_some_and(|form| !form.has(name));

        html! {
            p {
                label for=(id) { (field.label) }
                @match field.kind {
                    Kind::Text | Kind::Words => {
                        input id=(id) name=(name) value=(value) required autocomplete="off" spellcheck="false";
                    }
                    Kind::Optional | Kind::Scope => {
                        input id=(id) name=(name) value=(value) autocomplete="off" spellcheck="false";
                    }
                    Kind::DateTime => { input id=(id) name=(name) type="datetime-local" value=(value); }
                    Kind::Number => { input id=(id) name=(name) type="number" min="0" value=(value) required; }
                    Kind::Choice(_) => { (select(&id, name, &self.options(field), value)) }

                    Kind::Lines => {
                        textarea id=(id) name=(name) rows="4" required[must_be_retyped] autocomplete="off" spellcheck="false" {
                            // Browsers drop the first line break after the tag. With this extra one, a value that
                            // begins with a line break keeps it.
                            "\n" (value)
                        }
                    }
                    Kind::Secret => {
                        textarea id=(id) name=(name) rows="2" required autocomplete="off" spellcheck="false" {}
                    }

                    Kind::Password(autocomplete) => {
                        input id=(id) name=(name) type="password" required autocomplete=(autocomplete);
                    }
                    Kind::OptionalPassword => { input id=(id) name=(name) type="password" autocomplete="new-password"; }
                }
            }
        }
    }
}

/// Whether a field was sent with the value that the form showed at first.
fn is_untouched(form: &FormData, name: &str) -> bool {
    form.has(name) && form.get(&digest_field(name)) == digest(form.exact(name))
}

/// Renders a choice. Each option is a value and its label.
fn select(id: &str, name: &str, options: &[(&str, &str)], selected_value: &str) -> Html {
    let is_required = options.first() == Some(&("", CHOOSE));
    html! {
        select id=(id) name=(name) required[is_required] {
            @for (value, label) in options {
                option value=(value) selected[*value == selected_value] { (label) }
            }
        }
    }
}

/// The label of an empty first choice with which a browser does not send the form.
pub(crate) const CHOOSE: &str = "choose one";

/// A link from a row to the box `#row` with its forms, where the one with the key `open` is unfolded.
pub(crate) fn row_link(page: &PageContext, row: &str, open: &str, label: &str) -> Html {
    html! { a .button href={ (PageUrl::new(&page.url.with(ROW, row)).with(OPEN, open)) "#row" } { (label) } }
}

/// The link to a login that leads back to the form of an action. A form that has input stays open in its tab, where
/// the script gives it the new session.
fn log_in_again(page: &PageContext, action: &Action) -> Html {
    let to = format!("{}#{}-summary", page.url.with(OPEN, action.key), action.key);
    let why = "Log in again to continue.";
    html! {
        p {
            a id={ (action.key) "-login" } href={ "/login?" (query(&[("to", &to), ("why", &why)])) }
                target=[page.entered(action).map(|_| "_blank")] { "Log in again" }
            " to do this. It is then allowed for " (components::span(holdfast_server_http::sessions::lifetimes::REAUTHENTICATION_TTL.as_ms())) "."
        }
    }
}

/// The hidden field with the digest of what a field showed at first.
fn digest_field(name: &str) -> String {
    format!("shown_{name}")
}

/// Identifies a text, whatever line breaks a browser makes of it.
fn digest(text: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(text.replace('\r', ""))[..9])
}

/// The fields that every form sends.
pub(crate) fn hidden_fields(page: &PageContext, fields: &[(String, String)]) -> Html {
    html! {
        @if !fields.iter().any(|(name, _)| name == REQUEST) {
            input type="hidden" name=(REQUEST) value=(page.request_id());
        }
        @if !fields.iter().any(|(name, _)| name == ORG) { input type="hidden" name=(ORG) value=(page.org()); }
        @for (name, value) in fields { input type="hidden" name=(name) value=(value); }
    }
}

/// The query parameter with the key of a form that is shown unfolded.
const OPEN: &str = "open";
/// The query parameter with the name or id of the row whose forms are shown.
pub(crate) const ROW: &str = "row";
/// The field with the URL of the form's page.
pub(crate) const PAGE: &str = "from_page";
/// The field with the org of the form's page.
pub(crate) const ORG: &str = "from_org";
/// The field with the URL of the page that follows the action, if that is another.
pub(crate) const NEXT_PAGE: &str = "to_page";
/// The field with the request id.
pub(crate) const REQUEST: &str = "request_id";

/// The page of a refused form, with the reason above it.
pub(crate) fn refused(RejectedForm { action, form, problem }: &RejectedForm, page: &Html) -> Html {
    let id = format!("{}-summary", action.key);
    let source = page.clone().into_string();
    html! {
        (components::problem(&with_known_request(action, problem)))
        p {
            strong { (action.title) ": not executed. " }
            @if source.contains(&format!("id=\"{id}\"")) {
                "Your input is still in " a href={ "#" (id) } { "the form" }
                @if action.has_secret(form) { ", except for secrets" }
                "."
            } @else if !source.contains(&format!("action=\"/do/{}\"", action.key)) {
                "This action is no longer available."
            }
        }
        (page)
    }
}

/// The problem without its request id if the log does not record the request.
pub(crate) fn with_known_request(action: &Action, problem: &Problem) -> Problem {
    let request_id = if action.operation.has_verdict { problem.request_id } else { None };
    Problem { request_id, ..problem.clone() }
}
