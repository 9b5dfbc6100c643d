//! Fake webhook endpoint that records the requests it receives, and can be told to reject some.

use std::net::{IpAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::IntoResponse as _;
use axum::{Json, Router};
use serde_json::Value;

use crate::mesh::wait;

/// Request that the receiver has accepted.
#[derive(Clone, Debug)]
pub struct WebhookRequest {
    pub path: String,
    pub headers: HeaderMap,
    pub body: Value,
}

#[derive(Default)]
struct State {
    received: Vec<WebhookRequest>,
    is_down: bool,
    rules: Vec<RejectionRule>,
    /// Path, body and time of each request.
    attempts: Vec<(String, String, Instant)>,
}

/// Rejects the requests for `path` whose body contains `text`.
#[derive(Clone, Copy)]
pub struct RejectionRule {
    pub path: &'static str,
    /// Text that the request body must contain.
    pub text: &'static str,
    pub status: u16,
    /// Body of the response.
    pub reason: &'static str,
    /// Seconds for the `Retry-After` header. If set, the rule applies only once.
    pub retry_after: Option<u64>,
}

/// HTTP server that ends when this value is dropped.
pub struct WebhookReceiver {
    /// Base URL, without a path.
    pub address: String,
    state: Arc<Mutex<State>>,
    _runtime: tokio::runtime::Runtime,
}

impl WebhookReceiver {
    /// Starts a receiver on an address of this machine.
    pub fn start(ip: IpAddr) -> Self {
        let (listener, state) =
            (TcpListener::bind((ip, 0)).unwrap(), Arc::new(Mutex::new(State::default())));
        listener.set_nonblocking(true).unwrap();
        let (address, shared) =
            (format!("http://{}", listener.local_addr().unwrap()), Arc::clone(&state));
        let handler = async move |uri: Uri, headers: HeaderMap, Json(body): Json<Value>| {
            let mut state = shared.lock().unwrap();
            if state.is_down {
                return StatusCode::BAD_GATEWAY.into_response();
            }
            let (path, text) = (uri.path(), body.to_string());
            state.attempts.push((path.to_owned(), text.clone(), Instant::now()));
            if let Some(at) =
                state.rules.iter().position(|rule| rule.path == path && text.contains(rule.text))
            {
                let RejectionRule { status, reason, retry_after, .. } = state.rules[at];
                let mut response = (StatusCode::from_u16(status).unwrap(), reason).into_response();
                if let Some(seconds) = retry_after {
                    response.headers_mut().insert("retry-after", seconds.into());
                    state.rules.remove(at);
                }
                return response;
            }
            state.received.push(WebhookRequest { path: uri.path().to_owned(), headers, body });
            StatusCode::OK.into_response()
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        runtime.spawn(async {
            axum::serve(
                tokio::net::TcpListener::from_std(listener).unwrap(),
                Router::new().fallback(handler),
            )
            .await
        });
        Self { address, state, _runtime: runtime }
    }

    /// Makes the receiver refuse all requests, or accept them again.
    pub fn set_down(&self, is_down: bool) {
        self.state.lock().unwrap().is_down = is_down;
    }

    /// Adds a rule that applies to all later requests.
    pub fn reject(&self, rule: RejectionRule) {
        self.state.lock().unwrap().rules.push(rule);
    }

    /// Returns the times of all requests for `path` whose body contains `text`, including rejected
    /// ones.
    pub fn attempts(&self, path: &str, text: &str) -> Vec<Instant> {
        let all = &self.state.lock().unwrap().attempts;
        all.iter()
            .filter(|(to, body, _)| to == path && body.contains(text))
            .map(|it| it.2)
            .collect()
    }

    /// Returns the accepted requests for `path` whose body contains `text`.
    pub fn received(&self, path: &str, text: &str) -> Vec<WebhookRequest> {
        let all = self.state.lock().unwrap().received.clone();
        all.into_iter()
            .filter(|request| request.path == path && request.body.to_string().contains(text))
            .collect()
    }

    /// Waits for the first accepted request for `path` whose body contains `text`.
    #[track_caller]
    pub fn wait_for(&self, path: &str, text: &str) -> WebhookRequest {
        wait(&format!("a notification with {text}"), || {
            self.received(path, text).into_iter().next()
        })
    }
}
