//! Each writing operation is in the histories, or this file says why it is not.

use super::operations::{OTHERS, SIMPLE};
use holdfast_api::{
    operation::{Declared, Exposure, ResponseForm},
    routes,
};

macro_rules! declared {
    ($($name:ident,)*) => { &[$(routes::$name.declared()),*] };
}

/// Each group has its reason above it.
static LEFT_OUT: &[Declared] = declared! {
    // It needs a session with a real agent. `exec.rs` and `volumes/images.rs` test its check.
    EXEC, VOLUME_COPY_IN, VOLUME_COPY_OUT, LAYER_COPY_OUT,

    // It gives a process only the files that its own instances have written.
    ADOPT,

    // It only stops or removes something, or changes a size within the quota that `quotas.rs` tests.
    PURGE, MEMORY_FIT, SCHEDULE_PAUSE, SCHEDULE_RESUME, RUN_STOP, RUN_CONFIRM, VOLUME_GROW,
    PUSHED_IMAGE_REMOVE, REQUEST_VOID,

    // It starts on another node only the instances that ran already, as they were. `volumes/moves.rs` tests who may.
    MOVE_START, MOVE_ALLOW_PAUSE, MOVE_CANCEL, NODE_MOVE_START, NODE_MOVE_ALLOW_PAUSE, NODE_MOVE_CANCEL,

    // It gives clients to an instance that runs already, as it is.
    DATABASE_PROMOTE,

    // It only starts a poll, whose result the histories record directly.
    GIT_NOTIFY,

    // It is for operators of the cluster or of an org, and acts at once with their own rights.
    ORG_CREATE, VOLUME_TRUST, BACKUP_STORE_SET, BACKUP_STORE_REPLACE, BACKUPS_SET, BACKUPS_REPLACE, DOMAIN_SET,
    NODE_DRAIN, NODE_SETTINGS, NODE_ACTIVATE, NODE_ROTATE_KEY, NODE_DISABLE, NODE_REVOKE, NODE_CONFIRM_LOST,
    NODE_REMOVE, JOIN_TOKENS, MACHINE_TOKENS, MASTER_KEY_ROTATE, VIEW_REBUILD, CLUSTER_JOIN_TOKENS, CLUSTER_PROMOTE,
    CLUSTER_HANDOVER, CLUSTER_FENCE, CLUSTER_RESTORE_TAIL, CLUSTER_ADOPT, CLUSTER_REMOVE, CLUSTER_SNAPSHOT,
    CLUSTER_BACKUP, UPGRADE_START, UPGRADE_STOP, UPGRADE_FINALISE, ORG_QUOTA_SET, MICROVMS_SET,

    // It is about host names, and starts nothing.
    ROUTE_GRANT, ROUTE_GRANT_WITHDRAW, CERTIFICATE_UPLOAD, CERTIFICATE_RENEW, CERTIFICATE_DELETE, ROUTE_URLS,

    // It stores an image or the login for one. The deploy of that image is in the histories.
    UPLOAD_START, UPLOAD_APPEND, UPLOAD_FINISH, UPLOAD_CANCEL, IMAGE_PUSH, NODE_BUILD_UPLOAD, NODE_BUILD_PUSH,
    REGISTRY_LOGIN, REGISTRY_LOGOUT,

    // A node sends it about itself, and no actor can.
    ENROL, NODE_CONFIG_HEARD, NODE_OVERLAY_REPORT, LEASE, REPORT, NODE_VOLUMES, ASK, ASK_SESSION, NODE_VISIT_RENEW,

    // It is about users and their logins, and the actors are tokens. `pushes.rs` tests what ends a user's connection.
    OWN_PASSWORD, OWN_TOKEN_CREATE, OWN_TOKEN_REVOKE, LOGIN, LOGIN_ENROL, LOGIN_CODE_RECORD, OWN_RECOVERY_CODES,
    OWN_SECOND_FACTOR_DISABLE, MEMBER_SECOND_FACTOR_RESET, SECOND_FACTOR_REQUIRE, LOGOUT, MEMBER_ADD, MEMBER_SET,
    MEMBER_GRANT, MEMBER_REMOVE, MEMBER_LINK, MEMBER_UNLINK,

    // It writes configuration, with a role on that namespace. No environment is involved until a release binds it.
    NAMESPACE_CREATE, NAMESPACE_SET, NAMESPACE_DELETE, NAMESPACE_SCHEMA_SET, VALUES_WRITE, VALUE_PUT, VALUE_DELETE,
    VALUE_REVEAL, CONFIG_ROLLBACK, CONFIG_ROLLOUT_STEP, CONFIG_ROLLOUT_WRITE, CONFIG_STAGES, CHANGE_ROLLOUT,
    CONFIG_CLIENT_HEARD, DRAFT, CHANGE_EDIT, CHANGE_SUBMIT, CHANGE_COMMENT, CHANGE_APPROVE, CHANGE_REJECT,
    CHANGE_WITHDRAW, CHANGE_SCHEDULE, CHANGE_PUBLISH, CHANGE_BREAK_GLASS,

    // It is about notifications, which `webhooks.rs` tests for what they may tell.
    WEBHOOK_CREATE, WEBHOOK_DELETE, WEBHOOK_KEY, WEBHOOK_TEST, WEBHOOK_RETRY, CHANNEL_CREATE, CHANNEL_TEST,
    CHANNEL_KEY, CHANNEL_DELETE, INCIDENT_SILENCE,
};

/// The only ones of those that may run code or read data in an environment.
static EXPOSING: &[Declared] = declared! { EXEC, VOLUME_COPY_IN, VOLUME_COPY_OUT, LAYER_COPY_OUT, };

fn times_in<'a>(list: impl IntoIterator<Item = &'a Declared>, operation: &Declared) -> usize {
    list.into_iter().filter(|other| (other.method, other.path) == (operation.method, operation.path)).count()
}

#[test]
fn each_writing_operation_is_in_the_histories_or_has_a_reason() {
    for operation in routes::ALL {
        if operation.method == "GET" && !matches!(operation.answer, ResponseForm::Session) {
            continue;
        }

        let Declared { method, path, .. } = operation;
        let generated = times_in(SIMPLE.iter().map(|simple| &simple.operation).chain(&OTHERS), operation);
        let left_out = times_in(LEFT_OUT, operation);
        assert_eq!(
            generated + left_out,
            1,
            "{method} {path}: add it to SIMPLE in operations.rs, or else to LEFT_OUT with the reason; but only once"
        );

        if left_out == 1 && operation.exposure != Exposure::Nothing {
            assert_eq!(
                times_in(EXPOSING, operation),
                1,
                "{method} {path} exposes an environment, so the histories need it"
            );
        }
    }
}
