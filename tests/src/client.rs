//! HTTP load generator for tests. It sends requests at a fixed rate and counts those that fail.

use std::net::SocketAddr;

pub use baton_users::load::LoadStats;
use baton_users::load::{ExpectedResponse, LoadGenerator, LoadRequest};

/// Maximum size of a request's body.
const BODY_BYTES_MAX: u64 = 16 * 1024;

/// Client that sends requests at a steady rate until [`LoadClient::finish`].
pub struct LoadClient(LoadGenerator);

impl LoadClient {
    /// Starts to send `per_second` requests per second to a port of this host.
    pub fn start(frontend: u16, per_second: u32) -> Self {
        Self::send(([127, 0, 0, 1], frontend).into(), per_second, testd_request)
    }

    /// Starts to request the page `/` of any web service. Half of the requests have a new
    /// connection, and every fifth is a POST. Each status from 400 on is a failure.
    pub fn browse(frontend: SocketAddr, per_second: u32) -> Self {
        Self::browse_at(frontend, "/", per_second)
    }

    /// Like [`LoadClient::browse`], for another page. If the page rejects a POST at the start,
    /// later POSTs may get the same status without counting as failures.
    pub fn browse_at(frontend: SocketAddr, path: &'static str, per_second: u32) -> Self {
        let request =
            move |to, number| LoadRequest { path: path.to_owned(), ..browser_request(to, number) };
        let rejection =
            request(frontend, 0).fetch_status().ok().filter(|status| (400..500).contains(status));
        Self::send(frontend, per_second, move |to, number| match (request(to, number), rejection) {
            (post @ LoadRequest { body: Some(_), .. }, Some(status)) => {
                LoadRequest { expected: ExpectedResponse::PageOr(status), ..post }
            }
            (other, _) => other,
        })
    }

    fn send(
        frontend: SocketAddr,
        per_second: u32,
        request: impl Fn(SocketAddr, u64) -> LoadRequest + Send + Sync + 'static,
    ) -> Self {
        Self(crate::priority::with_high_priority(|| {
            LoadGenerator::start(per_second, move |number| Ok(request(frontend, number)))
        }))
    }

    /// Returns how many requests have ended so far.
    pub fn requests(&self) -> u64 {
        self.0.requests()
    }

    /// Like [`LoadClient::finish`], but first waits until this many requests have ended. On a fast
    /// machine, the test's work may finish sooner.
    pub fn finish_after(self, requests: u64) -> LoadStats {
        crate::mesh::wait("enough requests", || (self.requests() >= requests).then_some(()));
        self.finish()
    }

    /// Starts no more requests, waits for those in progress, and returns the results.
    pub fn finish(self) -> LoadStats {
        self.0.finish()
    }
}

/// Returns a request to `testd`. Of every ten, four are POSTs, one is slow, and three have a new
/// connection.
fn testd_request(to: SocketAddr, number: u64) -> LoadRequest {
    // Make each body different.
    let words = (0..).flat_map(|n: u64| (n ^ (number << 20)).to_le_bytes());
    let body = || words.take(usize::try_from(number * 7_919 % BODY_BYTES_MAX).unwrap()).collect();
    let request = match number % 10 {
        1 => LoadRequest::get(to, "/slow"),
        2..=5 => LoadRequest {
            body: Some(body()),
            expected: ExpectedResponse::Echo,
            ..LoadRequest::get(to, "/echo")
        },
        _ => LoadRequest::get(to, "/ready"),
    };
    LoadRequest { keep_alive: !matches!(number % 10, 0 | 2 | 3), ..request }
}

fn browser_request(to: SocketAddr, number: u64) -> LoadRequest {
    let body = number.is_multiple_of(5).then(|| b"item=1".to_vec());
    LoadRequest {
        body,
        keep_alive: number.is_multiple_of(2),
        expected: ExpectedResponse::Page,
        ..LoadRequest::get(to, "/")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of ten requests have a body, and how many keep their connection.
    fn bodies_and_kept(request: fn(SocketAddr, u64) -> LoadRequest) -> [usize; 2] {
        let ten: Vec<_> =
            (10..20).map(|number| request(([127, 0, 0, 1], 1).into(), number)).collect();
        [
            ten.iter().filter(|it| it.body.is_some()).count(),
            ten.iter().filter(|it| it.keep_alive).count(),
        ]
    }

    #[test]
    fn four_of_ten_requests_have_bodies_and_three_close() {
        assert_eq!(bodies_and_kept(testd_request), [4, 7]);
    }

    #[test]
    fn a_browser_posts_every_fifth_time_and_keeps_half_of_its_connections() {
        assert_eq!(bodies_and_kept(browser_request), [2, 5]);
    }
}
