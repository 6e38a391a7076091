//! The router: mounts handlers, each for its operation.

use super::{Http, layers};
use axum::{
    Router,
    handler::Handler,
    http::Method,
    middleware,
    routing::{MethodFilter, MethodRouter, on},
};
use holdfast_api::operation::Operation;

/// The handler of each operation.
pub(crate) type Handlers = holdfast_api::routes::Each<fn(MethodFilter) -> MethodRouter<Http>>;

/// All operations of the API with everything that a request passes on its way.
pub(crate) fn api(http: Http, handlers: Handlers) -> Router {
    let mut router = Router::new();
    for (operation, handler) in handlers.into_pairs() {
        let method = operation.method.parse::<Method>().ok().and_then(|method| method.try_into().ok());
        router = router.route(operation.path, handler(method.expect("a method that routes know")));
    }
    router
        .fallback(layers::error::no_such_path)
        .layer(middleware::from_fn_with_state(http.clone(), layers::error::around))
        .with_state(http)
}

/// Mounts each handler for its operation. A handler with other types than the operation declares does not compile.
macro_rules! handlers {
    ($($operation:ident: $mount:ident($handler:path),)*) => {
        /// The handler of each operation.
        pub(crate) const HANDLERS: $crate::http::router::Handlers =
            holdfast_api::routes::Each { $($operation: |method| $mount(method, holdfast_api::routes::$operation, $handler),)* };
    };
}
pub(crate) use handlers;

/// Mounts a handler that extracts its parameters and makes its response itself.
pub(crate) fn custom<I, O, H, T>(method: MethodFilter, _: Operation<I, O>, handler: H) -> MethodRouter<Http>
where
    H: Handler<T, Http>,
    T: 'static,
{
    on(method, handler)
}
