//! Sign-in to the web page. Anyone who can use the API socket can get a one-time link, which a
//! browser exchanges for a session.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use baton_base::time::Instant;
use data_encoding::BASE64URL_NOPAD;
use serde::Serialize;
use tokio::net::TcpListener;

use baton_api::error::{ApiError, ApiErrorKind};
use baton_api::fix::Fix;
use baton_api::monitoring::SignInLink;
use baton_api::shell::suggest;
use baton_host::{clock, keys};

const LINK_TTL: Duration = Duration::from_secs(5 * 60);

const SESSION_TTL: Duration = Duration::from_secs(3_600);

/// Applies to links and to sessions separately. A further one evicts the oldest.
const SECRETS_MAX: usize = 32;

/// A session, as the browser stores it.
#[derive(Debug, Serialize)]
pub(crate) struct WebSession {
    token: String,
    #[serde(rename = "person")]
    user: String,
    #[serde(rename = "seconds")]
    lifetime_seconds: u64,
}

/// Secrets that identify admins, oldest first. Only hashes are stored, and they are compared in
/// constant time.
#[derive(Debug, Default)]
struct SecretStore(VecDeque<(blake3::Hash, String, Instant)>);

impl SecretStore {
    fn issue(&mut self, user: String, expires_at: Instant) -> Result<String, ApiError> {
        let secret = BASE64URL_NOPAD.encode(&keys::random_seed().map_err(ApiError::busy)?);
        self.0.push_back((blake3::hash(secret.as_bytes()), user, expires_at));
        if self.0.len() > SECRETS_MAX {
            self.0.pop_front();
        }
        Ok(secret)
    }

    fn user(&self, secret: &str, now: Instant) -> Option<String> {
        let hash = blake3::hash(secret.as_bytes());
        let entry = self
            .0
            .iter()
            .find(|(stored_hash, _, expires_at)| *stored_hash == hash && now < *expires_at);
        entry.map(|(_, user, _)| user.clone())
    }

    fn revoke(&mut self, secret: &str) {
        let hash = blake3::hash(secret.as_bytes());
        self.0.retain(|(stored_hash, ..)| *stored_hash != hash);
    }
}

#[derive(Debug, Default)]
struct WebAuthState {
    /// Address of the page, or why it is not served; `None` if the page is off.
    address: Option<Result<SocketAddr, String>>,
    links: SecretStore,
    sessions: SecretStore,
}

/// The links and sessions of one node. They are lost when the daemon stops. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct WebAuth(Arc<Mutex<WebAuthState>>);

impl WebAuth {
    /// Binds the port of the web page. An error is logged, and returned to anyone who requests a
    /// link.
    pub(crate) async fn bind(&self, address: SocketAddr) -> Option<TcpListener> {
        let bind_result = TcpListener::bind(address).await.map_err(|error| {
            format!(
                "the web page cannot use {address}: {error}. Set web_listen in /etc/baton/node.toml, and run: {}",
                suggest(Fix::reload_config())
            )
        });
        let bind_result = bind_result.inspect_err(|reason| tracing::warn!("{reason}"));
        self.lock().address = Some(bind_result.as_ref().map(|_| address).map_err(String::clone));
        bind_result.ok()
    }

    pub(crate) fn create_link(&self, user: String) -> Result<SignInLink, ApiError> {
        let mut state = self.lock();
        let page_off_error = || {
            Err(format!(
                "the web page is off on this server: set web_listen in /etc/baton/node.toml, and run: {}",
                suggest(Fix::reload_config())
            ))
        };
        let address =
            state.address.clone().unwrap_or_else(page_off_error).map_err(ApiError::refused)?;
        let code = state.links.issue(user, clock::now().after(LINK_TTL))?;
        Ok(SignInLink { address, code, seconds: LINK_TTL.as_secs() })
    }

    /// Exchanges the code of a link for a session.
    pub(crate) fn sign_in(&self, code: &str) -> Result<WebSession, ApiError> {
        let (mut state, now) = (self.lock(), clock::now());
        let user = state
            .links
            .user(code, now)
            .ok_or_else(|| forbidden("this link was used already, or has expired"))?;
        state.links.revoke(code);
        let token = state.sessions.issue(user.clone(), now.after(SESSION_TTL))?;
        Ok(WebSession { token, user, lifetime_seconds: SESSION_TTL.as_secs() })
    }

    pub(crate) fn sign_out(&self, token: &str) {
        self.lock().sessions.revoke(token);
    }

    pub(crate) fn session_user(&self, token: &str) -> Result<String, ApiError> {
        self.lock()
            .sessions
            .user(token, clock::now())
            .ok_or_else(|| forbidden("you are not signed in any more"))
    }

    fn lock(&self) -> MutexGuard<'_, WebAuthState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn forbidden(reason: &str) -> ApiError {
    ApiError::new(ApiErrorKind::Forbidden, reason.to_string())
        .suggest(". For a new link, run on this server: ", Fix::web())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_expire_and_the_oldest_is_evicted() {
        let (mut secrets, expires_at) = (SecretStore::default(), Instant::ZERO.after(LINK_TTL));
        let first = secrets.issue("ann".to_owned(), expires_at).unwrap();
        assert_eq!(secrets.user(&first, Instant::ZERO).as_deref(), Some("ann"));
        assert_eq!(secrets.user(&first, expires_at), None);
        assert_eq!(secrets.user("", Instant::ZERO), None);
        (0..SECRETS_MAX).for_each(|_| _ = secrets.issue(String::new(), expires_at));
        assert_eq!(secrets.user(&first, Instant::ZERO), None);
    }
}
