//! Sign-in of operators. Whoever can use the API's socket gets a link, which a browser exchanges for a session.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use baton_base::time::Instant;
use data_encoding::BASE64URL_NOPAD;
use serde::Serialize;
use tokio::net::TcpListener;

use crate::disk::STATE_FILE;
use baton_api::monitoring::Link;
use baton_api::problem::{Problem, ProblemKind};
use baton_files::file::replace_private;
use baton_host::{clock, keys};

/// Time in which a link must be opened.
const LINK_LASTS: Duration = Duration::from_secs(5 * 60);

/// Time for which a person stays signed in.
const SESSION_LASTS: Duration = Duration::from_secs(3_600);

/// Number of links, and of sessions. A further one ends the oldest.
const SECRETS_MAX: usize = 32;

/// File in the data directory of a node that has never shown its page without a sign-in.
const SIGN_IN_MARK: &str = "web-sign-in";

/// Returns whether the page needs a sign-in by default. The first start of a node decides that, so an upgrade changes nothing.
pub(crate) fn is_new_installation(data_dir: &Path) -> bool {
    let (mark, is_first_start) = (data_dir.join(SIGN_IN_MARK), !data_dir.join(STATE_FILE).exists());
    if is_first_start && let Err(error) = replace_private(&mark, "") {
        tracing::warn!(%error, "from the next start on, the web page needs no sign-in unless node.toml has web_sign_in = true");
    }
    is_first_start || mark.exists()
}

/// Session, as the browser keeps it.
#[derive(Debug, Serialize)]
pub(crate) struct Session {
    token: String,
    person: String,
    seconds: u64,
}

/// Secrets that stand for people, the oldest first. Only hashes are kept, and their comparison takes constant time.
#[derive(Debug, Default)]
struct Secrets(VecDeque<(blake3::Hash, String, Instant)>);

impl Secrets {
    fn issue(&mut self, person: String, until: Instant) -> Result<String, Problem> {
        let secret = BASE64URL_NOPAD.encode(&keys::random().map_err(Problem::busy)?);
        self.0.push_back((blake3::hash(secret.as_bytes()), person, until));
        if self.0.len() > SECRETS_MAX {
            self.0.pop_front();
        }
        Ok(secret)
    }

    fn person(&self, secret: &str, now: Instant) -> Option<String> {
        let hash = blake3::hash(secret.as_bytes());
        let found = self.0.iter().find(|(known, _, until)| *known == hash && now < *until);
        found.map(|(_, person, _)| person.clone())
    }

    fn end(&mut self, secret: &str) {
        let hash = blake3::hash(secret.as_bytes());
        self.0.retain(|(known, ..)| *known != hash);
    }
}

#[derive(Debug, Default)]
struct State {
    /// Address of the page, or why it is not served; `None` if the page is off.
    address: Option<Result<SocketAddr, String>>,
    links: Secrets,
    sessions: Secrets,
}

/// Links and sessions of one node. They end with the daemon. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Access(Arc<Mutex<State>>);

impl Access {
    /// Opens the port of the page. An error goes to the log, and to whoever asks for a link.
    pub(crate) async fn bind(&self, address: SocketAddr) -> Option<TcpListener> {
        let bound = TcpListener::bind(address).await.map_err(|error| {
            format!("the web page cannot use {address}: {error}. Set web_listen in /etc/baton/node.toml, and run: baton config reload")
        });
        let bound = bound.inspect_err(|why| tracing::warn!("{why}"));
        self.lock().address = Some(bound.as_ref().map(|_| address).map_err(String::clone));
        bound.ok()
    }

    /// Makes a link for a person.
    pub(crate) fn link(&self, person: String) -> Result<Link, Problem> {
        let mut state = self.lock();
        let off = || {
            Err("the web page is off on this server: set web_listen in /etc/baton/node.toml, and run: baton config reload".to_owned())
        };
        let address = state.address.clone().unwrap_or_else(off).map_err(Problem::refused)?;
        let code = state.links.issue(person, clock::now().after(LINK_LASTS))?;
        Ok(Link { address, code, seconds: LINK_LASTS.as_secs() })
    }

    /// Exchanges the code of a link for a session.
    pub(crate) fn sign_in(&self, code: &str) -> Result<Session, Problem> {
        let (mut state, now) = (self.lock(), clock::now());
        let person = state
            .links
            .person(code, now)
            .ok_or_else(|| refusal("this link was used already, or has expired"))?;
        state.links.end(code);
        let token = state.sessions.issue(person.clone(), now.after(SESSION_LASTS))?;
        Ok(Session { token, person, seconds: SESSION_LASTS.as_secs() })
    }

    pub(crate) fn sign_out(&self, token: &str) {
        self.lock().sessions.end(token);
    }

    /// Returns the person of a session.
    pub(crate) fn person(&self, token: &str) -> Result<String, Problem> {
        self.lock()
            .sessions
            .person(token, clock::now())
            .ok_or_else(|| refusal("you are not signed in any more"))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn refusal(why: &str) -> Problem {
    Problem::new(
        ProblemKind::Forbidden,
        format!("{why}. For a new link, run on this server: baton web"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_expires_and_old_ones_make_room() {
        let (mut secrets, until) = (Secrets::default(), Instant::ZERO.after(LINK_LASTS));
        let first = secrets.issue("ann".to_owned(), until).unwrap();
        assert_eq!(secrets.person(&first, Instant::ZERO).as_deref(), Some("ann"));
        assert_eq!(secrets.person(&first, until), None);
        assert_eq!(secrets.person("", Instant::ZERO), None);
        (0..SECRETS_MAX).for_each(|_| _ = secrets.issue(String::new(), until));
        assert_eq!(secrets.person(&first, Instant::ZERO), None);
    }
}
