//! A router that records its endpoints, so that a test can try each of them.

use axum::Router;
use axum::handler::Handler;
use axum::http::Method;
use axum::routing::{MethodFilter, on};

use baton_api::error::ApiError;
use baton_api::routes::ApiRoute;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiEndpoint {
    pub method: Method,
    /// Path, with its parameters in braces.
    pub path: &'static str,
}

pub(crate) struct RecordingRouter<S> {
    router: Router<S>,
    endpoints: Vec<ApiEndpoint>,
}

impl<S: Clone + Send + Sync + 'static> RecordingRouter<S> {
    pub(crate) fn new() -> Self {
        Self { router: Router::new(), endpoints: Vec::new() }
    }

    pub(crate) fn add<H: Handler<T, S>, T: 'static, I, A>(
        mut self,
        route: ApiRoute<I, A>,
        handler: H,
    ) -> Self {
        let ApiRoute { method, path, .. } = route;
        let filter = match method {
            Method::GET => MethodFilter::GET,
            Method::DELETE => MethodFilter::DELETE,
            _ => MethodFilter::POST,
        };
        self.endpoints.push(ApiEndpoint { method, path });
        Self { router: self.router.route(path, on(filter, handler)), endpoints: self.endpoints }
    }

    pub(crate) fn into_endpoints(self) -> Vec<ApiEndpoint> {
        self.endpoints
    }

    /// `no_match_message` is the error message for requests that match no endpoint.
    pub(crate) fn into_router(self, state: S, no_match_message: &'static str) -> Router {
        self.router
            .fallback(async move || ApiError::unknown(no_match_message))
            .method_not_allowed_fallback(async move || ApiError::refused(no_match_message))
            .with_state(state)
    }
}
