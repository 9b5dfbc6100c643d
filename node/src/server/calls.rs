//! Router that remembers its calls, so that a test can try each of them.

use axum::Router;
use axum::handler::Handler;
use axum::http::Method;
use axum::routing::{MethodFilter, on};

use baton_api::problem::Problem;
use baton_api::routes::Route;

/// Method and path of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// HTTP method.
    pub method: Method,
    /// Path, with its parameters in braces.
    pub path: &'static str,
}

/// Router with the list of its calls.
pub(crate) struct Calls<S> {
    router: Router<S>,
    list: Vec<Call>,
}

impl<S: Clone + Send + Sync + 'static> Calls<S> {
    pub(crate) fn new() -> Self {
        Self { router: Router::new(), list: Vec::new() }
    }

    pub(crate) fn add<H: Handler<T, S>, T: 'static, I, A>(
        mut self,
        route: Route<I, A>,
        handler: H,
    ) -> Self {
        let Route { method, path, .. } = route;
        let filter = match method {
            Method::GET => MethodFilter::GET,
            Method::DELETE => MethodFilter::DELETE,
            _ => MethodFilter::POST,
        };
        self.list.push(Call { method, path });
        Self { router: self.router.route(path, on(filter, handler)), list: self.list }
    }

    pub(crate) fn list(self) -> Vec<Call> {
        self.list
    }

    /// Returns the router. `unknown` is the answer to every other call.
    pub(crate) fn serve(self, state: S, unknown: &'static str) -> Router {
        self.router
            .fallback(async move || Problem::unknown(unknown))
            .method_not_allowed_fallback(async move || Problem::refused(unknown))
            .with_state(state)
    }
}
