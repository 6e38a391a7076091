//! The handlers of what belongs to an org as a whole: users, tokens, quotas, notifications, events and the audit.

pub mod activity;
pub mod audit;
mod channels;
mod events;
mod grants;
mod incidents;
mod orgs;
mod quotas;
mod requests;
mod resource_names;
pub mod search;
mod second_factor;
mod sessions;
mod tokens;
mod users;
mod webhooks;

pub use holdfast_server_http::handlers;
use holdfast_server_http::{guarded_action::guarded, read::read, router::custom, write::write};

handlers! {
    ORGS: read(orgs::list),
    ORG_CREATE: write(orgs::create),
    TOKENS: read(tokens::list),
    TOKEN_CREATE: write(tokens::create),
    TOKEN_REVOKE: write(tokens::revoke),
    TOKEN_GRANT: write(tokens::grant),
    EVENTS: custom(events::events),
    ACTIVITY: read(activity::list),
    INCIDENTS: read(incidents::list),
    INCIDENT: read(incidents::show),
    INCIDENT_SILENCE: write(incidents::silence),
    SEARCH: read(search::find),
    AUDIT: custom(audit::show),
    AUDIT_VERIFY: custom(audit::verify),
    REQUEST: read(requests::show),
    REQUEST_VOID: custom(requests::void),
    WHOAMI: read(users::whoami),
    OWN_PASSWORD: write(users::own_password),
    OWN_TOKENS: read(users::own_tokens),
    OWN_TOKEN_CREATE: write(users::own_token),
    OWN_TOKEN_REVOKE: write(users::revoke_own),
    LOGIN: custom(sessions::login),
    LOGIN_ENROL: custom(sessions::begin_enrolment),
    LOGIN_CODE_RECORD: custom(sessions::record_code),
    OWN_SECOND_FACTOR: read(second_factor::status),
    OWN_RECOVERY_CODES: write(second_factor::renew_recovery_codes),
    OWN_SECOND_FACTOR_DISABLE: write(second_factor::disable),
    MEMBER_SECOND_FACTOR_RESET: write(second_factor::reset),
    SECOND_FACTOR_REQUIRE: write(second_factor::set_requirement),
    LOGOUT: custom(sessions::logout),
    MEMBERS: read(users::list),
    MEMBER_ADD: write(users::create),
    MEMBER_SET: write(users::set),
    MEMBER_GRANT: write(users::grant),
    MEMBER_REMOVE: write(users::remove),
    MEMBER_REMOVAL: write(users::remove_and_hand_over),
    MEMBER_LINK: write(users::link),
    MEMBER_UNLINK: write(users::unlink),
    QUOTAS: read(quotas::list),
    APP_QUOTA: read(quotas::of_app),
    APP_QUOTA_SET: write(quotas::set_of_app),
    ORG_QUOTA_SET: write(quotas::set_of_org),
    WEBHOOKS: read(webhooks::list),
    WEBHOOK_CREATE: custom(webhooks::create),
    WEBHOOK_DELETE: write(webhooks::delete),
    WEBHOOK_KEY: custom(webhooks::change_key),
    WEBHOOK_TEST: write(webhooks::test),
    WEBHOOK_RETRY: write(webhooks::retry),
    WEBHOOK_DELIVERIES: read(webhooks::deliveries),
    CHANNELS: read(channels::list),
    CHANNEL_CREATE: custom(channels::create),
    CHANNEL_KEY: custom(channels::change_key),
    CHANNEL_TEST: write(channels::test),
    CHANNEL_DELETE: guarded(channels::delete),
}
