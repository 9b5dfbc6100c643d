//! Runs all hops of one chain in one nginx. Each hop connects from its own loopback address.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use baton_balancer::domains::{CertificateFiles, ManagedSite, SiteGrant};
use baton_balancer::nginx::render_group;
use baton_base::id::GroupName;
use baton_document::domains::GroupDomains;
use baton_document::kind::GroupKind;
use baton_document::site::SiteSettings;
use baton_host::nginx::custom_directives::CustomDirectives;
use baton_host::nginx::site_rules::SiteIncludes;
use baton_host::nginx::site_settings::HopSettings;
use baton_host::site::SiteKind;
use baton_operations::proxy_chain::{ChainBalancer, ChainRole, ProxyChain};
use baton_provision::provisioning::file_site::FileSite;
use baton_spec::site::SiteRules;
use baton_tests::binaries::run;
use baton_tests::mesh::wait;
use baton_tests::ports::free_port;
use baton_traffic::balancer::external::ExternalBalancer;
use tempfile::TempDir;

use super::echo;

pub(super) const CLIENT: &str = "127.0.0.50";
pub(super) const CDN: &str = "127.0.0.9";
const EXTERNAL_BALANCER: &str = "127.0.0.8";
const BALANCER: &str = "127.0.0.2";

/// The lines of Debian's file that bear on the client.
const FASTCGI_PARAMS: &str = "fastcgi_param REQUEST_SCHEME $scheme; fastcgi_param HTTPS $https if_not_empty; \
    fastcgi_param REMOTE_ADDR $remote_addr; fastcgi_param SERVER_PORT $server_port; fastcgi_param HTTP_HOST $host;";

/// What stands between the CDN, or the client, and the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Front {
    None,
    /// An admin's site, with baton's include in its location.
    CustomSite,
    DefaultSite,
    Domain,
    External,
}

pub(super) struct ChainNginx {
    /// Port of the first hop inside the mesh.
    pub(super) port: u16,
    /// Port of the first hop outside the mesh.
    outer_port: u16,
    scheme: &'static str,
    process: Child,
    _root: TempDir,
}

type Files = Vec<(PathBuf, String)>;

impl ChainNginx {
    pub(super) fn start(
        binary: &Path,
        group: &str,
        front: Front,
        kind: Option<GroupKind>,
        has_cdn: bool,
    ) -> Self {
        let (root, group) = (tempfile::tempdir().unwrap(), group.parse().unwrap());
        let [service_port, front_port, redirect_port, cdn_port, external_port] =
            std::array::from_fn(|_| free_port());
        let networks = |address: &str| BTreeSet::from([address.parse().unwrap()]);
        let chain = ProxyChain {
            cdn: if has_cdn { networks(CDN) } else { BTreeSet::new() },
            balancer: match front {
                Front::None | Front::CustomSite => ChainBalancer::Custom,
                Front::DefaultSite => ChainBalancer::DefaultSite,
                Front::Domain => ChainBalancer::Domains,
                Front::External => ChainBalancer::External(ExternalBalancer {
                    networks: networks(EXTERNAL_BALANCER),
                    port: front_port,
                }),
            },
            kind,
            port: Some(service_port),
        };
        let port = if front == Front::None { service_port } else { front_port };
        let scheme = if front == Front::Domain { "https" } else { "http" };
        let mut files = settings_files(&group, &chain);
        files.extend(service_files(&group, &chain, front, root.path()));
        files.extend(balancer_files(&group, &chain, root.path()));
        let mut sites = String::new();
        if front == Front::CustomSite {
            sites += &format!(
                "server {{ listen {port}; location / {{ include /etc/nginx/baton/{group}.conf; }} }}"
            );
        }
        let mut next_hop = (scheme, port);
        if front == Front::External {
            sites += &outer_proxy(external_port, EXTERNAL_BALANCER, next_hop);
            next_hop = ("http", external_port);
        }
        if has_cdn {
            sites += &outer_proxy(cdn_port, CDN, next_hop);
            next_hop = ("http", cdn_port);
        }
        files.extend(main_files(&sites));
        let http_port = if front == Front::Domain { redirect_port } else { port };
        let relocate = |text: &str| {
            let root = root.path().display();
            text.replace("/etc/nginx/", &format!("{root}/"))
                .replace("/var/log/nginx/", &format!("{root}/"))
                .replace("/run/baton-php/", &format!("{root}/"))
                .replace("listen 80 ", &format!("listen {http_port} "))
                .replace("listen 80;", &format!("listen {http_port};"))
                .replace("listen 443 ", &format!("listen {port} "))
        };
        for (path, text) in files {
            let path = PathBuf::from(relocate(path.to_str().unwrap()));
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, relocate(&text)).unwrap();
        }
        let nginx = || {
            let mut command = Command::new(binary);
            command.arg("-p").arg(root.path()).args(["-c", "nginx.conf", "-e", "stderr"]);
            command
        };
        run(nginx().arg("-t")).assert_code(0);
        let process = nginx().spawn().unwrap();
        let chain = Self { port, outer_port: next_hop.1, scheme, process, _root: root };
        wait("nginx listens", || TcpStream::connect(("127.0.0.1", chain.outer_port)).ok());
        chain
    }

    pub(super) fn get_directly(&self, headers: &[&str]) -> String {
        let Self { scheme, port, .. } = self;
        get(&format!("{scheme}://shop.example:{port}/"), *port, headers)
    }

    pub(super) fn get_from_outside(&self, headers: &[&str]) -> String {
        get("http://shop.example/", self.outer_port, headers)
    }
}

impl Drop for ChainNginx {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

fn get(url: &str, port: u16, headers: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-sSk", "--noproxy", "*", "--max-time", "60", "--interface", CLIENT, url]);
    curl.args(["--connect-to", &format!("::127.0.0.1:{port}")]);
    curl.args(headers.iter().flat_map(|header| ["-H", header]));
    run(&mut curl).assert_code(0).stdout
}

/// Returns a proxy that acts like a CDN or a cloud's balancer which has ended TLS: it appends the
/// client, names the scheme, and passes all other headers on.
fn outer_proxy(port: u16, address: &str, (scheme, next_port): (&str, u16)) -> String {
    format!(
        "server {{ listen {port}; underscores_in_headers on; location / {{ proxy_bind {address}; \
         proxy_pass {scheme}://127.0.0.1:{next_port}; proxy_set_header Host $http_host; \
         proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; proxy_set_header X-Forwarded-Proto https; }} }}"
    )
}

fn main_files(sites: &str) -> Files {
    let temporary_paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|module| format!("{module}_temp_path {module};"))
        .concat();
    let main = format!(
        "user root root; daemon off; master_process off; pid nginx.pid; events {{}}\n\
         http {{ access_log off; {temporary_paths} proxy_bind {BALANCER}; include /etc/nginx/conf.d/*.conf; {sites} }}"
    );
    let files =
        [("nginx.conf", &*main), ("fastcgi_params", FASTCGI_PARAMS), ("mime.types", "types {}")];
    files.map(|(name, text)| (Path::new("/etc/nginx").join(name), text.to_owned())).into()
}

fn settings_files(group: &GroupName, chain: &ProxyChain) -> Files {
    let settings = &SiteSettings { cdn: chain.cdn.clone(), ..SiteSettings::default() };
    let hops = chain.hops(ChainRole { serves: true, balances: true });
    let files = hops.into_iter().flat_map(|hop| HopSettings { group, hop, settings }.files());
    files.filter_map(|(path, text)| Some((path, text?))).collect()
}

/// Starts the service, and returns the files of its site, if it has one.
fn service_files(group: &GroupName, chain: &ProxyChain, front: Front, root: &Path) -> Files {
    let (port, directory) = (chain.port.unwrap(), &root.join("release"));
    let (kind, page) = match chain.kind {
        Some(GroupKind::Php) => {
            echo::serve_fastcgi(&root.join(format!("{group}.sock")));
            (SiteKind::Php, "index.php")
        }
        Some(_) => (SiteKind::Static, "index.html"),
        None => {
            echo::serve_http(port);
            return Files::new();
        }
    };
    let site_settings = settings_files(group, chain)
        .into_iter()
        .filter(|(path, _)| path.starts_with(baton_host::site::snippets_directory(group)));
    let proxies = BTreeSet::from([BALANCER, "127.0.0.1"].map(|it| it.parse::<IpAddr>().unwrap()));
    let includes = SiteIncludes {
        uploads: Some(&[]),
        group,
        kind,
        rules: &SiteRules::default(),
        previous_release: None,
        proxies: (front != Front::None).then_some(&proxies),
        custom: &CustomDirectives::parse(&Vec::new(), &site_settings.collect(), &Vec::new()),
        is_in_maintenance: false,
    };
    let site = FileSite { group, kind, directory, ports: &[port], has_ipv6: false }.render();
    let files =
        [(baton_host::site::nginx_file(group), site), (directory.join(page), "page".to_owned())];
    includes.files().into_iter().chain(files).collect()
}

fn balancer_files(group: &GroupName, chain: &ProxyChain, root: &Path) -> Files {
    let grant = SiteGrant {
        domains: GroupDomains::default(),
        file: "/etc/nginx/conf.d/zz-baton.conf".into(),
        external_balancer: match &chain.balancer {
            ChainBalancer::External(balancer) => Some(balancer.clone()),
            _ => None,
        },
        cdn: chain.cdn.clone(),
        is_default_server: chain.balancer == ChainBalancer::DefaultSite,
        edition: Default::default(),
    };
    let site = ManagedSite::empty(&grant).with_grant(group, &grant);
    let mut site = ManagedSite { has_ipv6: false, has_http2_directive: false, ..site };
    if chain.balancer == ChainBalancer::Domains {
        let make = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop.example -keyout key.pem -out chain.pem";
        run(Command::new("openssl").args(make.split(' ')).current_dir(root)).assert_code(0);
        let files = CertificateFiles { chain: root.join("chain.pem"), key: root.join("key.pem") };
        site.domains = vec![("shop.example".parse().unwrap(), Some((files, String::new())))];
    }
    let address = SocketAddr::from(([127, 0, 0, 1], chain.port.unwrap()));
    let site = (chain.balancer != ChainBalancer::Custom).then_some(&site);
    render_group(group, site, &[("web1".parse().unwrap(), address)])
}
