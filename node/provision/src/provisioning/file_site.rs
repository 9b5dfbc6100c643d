//! Renders the nginx site that serves the files of a static or PHP group.

use std::path::Path;

use baton_base::id::GroupName;
use baton_host::nginx::forwarded::ClientVariables;
use baton_host::site::{self, SiteKind};

/// The variables that `php.conf` sets.
const PHP_CLIENT: ClientVariables<'static> = ClientVariables {
    address: "$baton_client",
    scheme: "$baton_scheme",
    host: "$baton_host",
    port: "$baton_port",
};

/// The inputs of a site's main file.
pub struct FileSite<'a> {
    pub group: &'a GroupName,
    pub kind: SiteKind,
    /// Link to the release in service.
    pub directory: &'a Path,
    pub ports: &'a [u16],
    pub has_ipv6: bool,
}

impl FileSite<'_> {
    pub fn render(&self) -> String {
        let group = self.group;
        let hosts = [""].into_iter().chain(self.has_ipv6.then_some("[::]:"));
        let listen_directives = self.ports.iter().flat_map(|port| {
            hosts.clone().map(move |host| format!("listen {host}{port} default_server;"))
        });
        let body = match self.kind {
            SiteKind::Php => include_str!("php.conf"),
            SiteKind::Static => include_str!("static.conf"),
        };
        let text = include_str!("site.conf")
            .replace("@LISTEN@", &Vec::from_iter(listen_directives).join(" "))
            .replace("@KIND@", body)
            .replace("@FORWARDED@", &forwarded_parameters())
            .replace("@SOCKET@", &site::php_socket(group).to_string_lossy())
            .replace("@INCLUDE@.", &site::include_path(group, "").to_string_lossy())
            .replace("@LINES@", &site::snippets_directory(group).to_string_lossy())
            .replace("@DIRECTORY@", &self.directory.to_string_lossy());
        site::with_checksum(&text)
    }
}

/// Returns a parameter for each forwarded header. nginx then drops the request's header of that
/// name, in each spelling.
fn forwarded_parameters() -> String {
    let parameters = PHP_CLIENT.headers().map(|(name, value)| {
        let name = name.to_ascii_uppercase().replace('-', "_");
        format!("fastcgi_param HTTP_{name} {value} if_not_empty;")
    });
    Vec::from_iter(parameters).join("\n        ")
}
