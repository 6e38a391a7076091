//! The router: mounts handlers, each for its operation.
//!
//! The API has over two hundred operations, so whatever is generic over a handler is compiled that often. Each handler
//! is therefore boxed at once as a [`Handler`], and the routes and layers are compiled for that one type.

use crate::{layers, state::Http};
use axum::{
    Router,
    extract::{Request, State},
    http::Method,
    middleware,
    response::Response,
    routing::on,
};
use futures_util::future::BoxFuture;
use holdfast_api::{
    operation::{Declared, Operation},
    routes,
};
use std::sync::Arc;

type BoxedHandler = dyn Fn(Request, Http) -> BoxFuture<'static, Response> + Send + Sync;

/// An operation, and the function that answers it.
pub struct Handler {
    method: &'static str,
    path: &'static str,
    answer: Arc<BoxedHandler>,
}

impl Handler {
    pub fn new<H: axum::handler::Handler<T, Http>, T: 'static>(operation: &Declared, handler: H) -> Self {
        let answer: Arc<BoxedHandler> =
            Arc::new(move |request, http| Box::pin(handler.clone().call(request, http)));
        Self { method: operation.method, path: operation.path, answer }
    }
}

/// All operations of the API with everything that a request passes on its way.
///
/// # Panics
/// If a declared operation has no handler, or two.
pub fn api(http: Http, handlers: Vec<Handler>) -> Router {
    for Declared { method, path, .. } in routes::ALL {
        let has_handler = handlers.iter().any(|handler| handler.method == *method && handler.path == *path);
        assert!(has_handler, "{method} {path} is in no table of `handlers!`");
    }

    let mut router = Router::new();
    for Handler { method, path, answer } in handlers {
        let method = method.parse::<Method>().ok().and_then(|method| method.try_into().ok());
        let method_filter = method.expect("a method that routes know");
        let route =
            on(method_filter, move |State(http): State<Http>, request: Request| answer(request, http));
        router = router.route(path, route);
    }

    router
        .fallback(layers::error::no_such_path)
        .layer(middleware::from_fn_with_state(http.clone(), layers::error::around))
        .with_state(http)
}

/// Defines the function `handlers` of a crate of resources. A handler with other types than its operation declares does
/// not compile.
#[macro_export]
macro_rules! handlers {
    ($($operation:ident: $mount:ident($handler:path),)*) => {
        /// The handlers of this crate, each for its operation.
        pub fn handlers() -> Vec<$crate::router::Handler> {
            vec![$($mount(holdfast_api::routes::$operation, $handler),)*]
        }
    };
}

/// Mounts a handler that extracts its parameters and makes its response itself.
pub fn custom<I, O, H, T>(operation: Operation<I, O>, handler: H) -> Handler
where
    H: axum::handler::Handler<T, Http>,
    T: 'static,
{
    Handler::new(&operation.declared(), handler)
}
