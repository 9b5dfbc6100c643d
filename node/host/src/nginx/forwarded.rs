//! The headers by which a site of baton tells the service about its client.
//!
//! Each site replaces all of them, so that a value from a client never reaches the service.

/// Headers from which some frameworks prefer to read the client's address or the scheme.
const DROPPED_HEADERS: [&str; 5] =
    ["Forwarded", "X-Forwarded-Ssl", "X-Forwarded-Scheme", "X-Forwarded-Protocol", "Client-IP"];

/// The nginx variables in which a site has what it believes about the client.
#[derive(Clone, Copy)]
pub struct ClientVariables<'a> {
    pub address: &'a str,
    pub scheme: &'a str,
    /// The host name, with the port if the client has named one.
    pub host: &'a str,
    pub port: &'a str,
}

impl<'a> ClientVariables<'a> {
    /// Returns each header with its value. nginx sends no header whose value is empty.
    pub fn headers(self) -> impl Iterator<Item = (&'static str, &'a str)> + Clone {
        let forwarded = [
            ("X-Forwarded-Host", self.host),
            ("X-Forwarded-Proto", self.scheme),
            ("X-Forwarded-Port", self.port),
            ("X-Forwarded-For", self.address),
            ("X-Real-IP", self.address),
        ];
        forwarded.into_iter().chain(DROPPED_HEADERS.map(|name| (name, "''")))
    }
}
