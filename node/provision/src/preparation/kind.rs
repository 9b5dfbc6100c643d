//! Changes that a kind of group needs: an engine for containers, or nginx and PHP-FPM for a site.

use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
use std::path::Path;

use baton_base::id::GroupName;
use baton_rollout::cluster::settings::definition::GroupKind;

use super::change::{Change, NewFile, Rights, output};
use super::{Plan, Request};
use baton_api::systemctl::systemctl;
use baton_files::engine::Engine;
use baton_files::paths::{DATA_DIR, current_link};
use baton_host::config::GroupConfig;
use baton_host::line_files::SITE_UPLOADS;
use baton_host::site::{self, Edition, Site};
use baton_service::effect::kind_of;

/// Packages for a server without PHP: the extensions that WordPress, Laravel, Symfony and MediaWiki ask for.
const PHP: [&str; 11] = [
    "php-fpm",
    "php-cli",
    "php-curl",
    "php-gd",
    "php-intl",
    "php-mbstring",
    "php-mysql",
    "php-pgsql",
    "php-sqlite3",
    "php-xml",
    "php-zip",
];

/// Directories in which packages put the programs of nginx and apt.
const PROGRAMS: [&str; 4] = ["/usr/local/sbin", "/usr/sbin", "/usr/local/bin", "/usr/bin"];

/// Returns the lines for `node.toml`.
pub(super) fn table(group: &GroupName, kind: GroupKind) -> String {
    match kind.is_site() {
        true => format!(
            "[groups.{group}]\nsite = \"{}\"\nuser = \"{}\"\n",
            kind.name(),
            site::web_user()
        ),
        false => format!("[groups.{group}.container]\nengine = \"{}\"\n", kind.name()),
    }
}

/// Adds the changes for a server that will have these `settings`.
pub(super) fn add_to(
    plan: &mut Plan,
    request: &Request,
    kind: GroupKind,
    settings: &GroupConfig,
) -> Result<(), String> {
    let group = &request.group;
    if let Some(other) = kind_of(settings).filter(|it| *it != kind) {
        return Err(format!(
            "its node.toml has {group} as {}, and baton changes no value there. Remove that line, or name --kind {0}",
            other.name()
        ));
    }
    match engine_of(kind) {
        Some(engine) => add_engine(plan, engine),
        None => add_site(plan, request, kind, settings),
    }
}

pub(super) fn engine_of(kind: GroupKind) -> Option<Engine> {
    match kind {
        GroupKind::Docker => Some(Engine::Docker),
        GroupKind::Podman => Some(Engine::Podman),
        GroupKind::Static | GroupKind::Php => None,
    }
}

pub(super) fn has_program(name: &str) -> bool {
    PROGRAMS.iter().any(|it| Path::new(it).join(name).is_file())
}

fn add_packages(plan: &mut Plan, packages: Vec<&'static str>) -> Result<(), String> {
    match packages.as_slice() {
        [] => {}
        all if !has_program("apt-get") => {
            return Err(format!(
                "baton installs packages only with apt. Install what Debian calls {}",
                all.join(" ")
            ));
        }
        _ => plan.packages.extend(packages.into_iter().map(str::to_owned)),
    }
    Ok(())
}

/// Adds further packages, together with nginx if neither the server nor the plan has it.
pub(super) fn add_nginx(
    plan: &mut Plan,
    further: impl IntoIterator<Item = &'static str>,
) -> Result<(), String> {
    let is_new = !has_program("nginx");
    add_packages(plan, is_new.then_some("nginx").into_iter().chain(further).collect())?;
    if is_new && !plan.drops_welcome_page() {
        plan.changes.push(Change::DropDefaultSite);
    }
    Ok(())
}

pub(super) fn add_engine(plan: &mut Plan, engine: Engine) -> Result<(), String> {
    engine.obstacle().map_or(Ok(()), Err)?;
    let package = if engine == Engine::Docker { "docker.io" } else { "podman" };
    add_packages(plan, Vec::from_iter(engine.program().is_err().then_some(package)))?;
    if engine == Engine::Docker && systemctl(&["is-active", "docker"]).is_err() {
        plan.changes.push(Change::Start("docker"));
    } else if !plan.packages.contains(package) {
        output(&["timeout", "60", &engine.program()?.to_string_lossy(), "ps", "--quiet"])
            .map_err(|why| format!("{engine} does not answer: {why}"))?;
    }
    Ok(())
}

fn add_site(
    plan: &mut Plan,
    request: &Request,
    kind: GroupKind,
    settings: &GroupConfig,
) -> Result<(), String> {
    let (group, is_php) = (&request.group, kind == GroupKind::Php);
    // A stored definition has an earlier port, and only one in the server's own table overrides the request.
    let own = || settings.vars.get("port").and_then(|it| it.parse().ok());
    let port = request.port.filter(|_| !settings.overridden.contains(&"port")).or_else(own);
    let port = port.ok_or("nginx needs a port for the site: add --port")?;
    let path = site::nginx_file(group);
    let present = std::fs::read_to_string(&path).ok();
    // The balancers send to the present port until this server has had its turn.
    let in_use = own().filter(|own| *own != port && site::has_port(group, own));
    // nginx still has the port of a site whose file a person has just deleted.
    let has_port = match &present {
        Some(text) => text.contains(&format!("listen {port} ")),
        None => own() == Some(port) && current_link(Path::new(DATA_DIR), group).exists(),
    };
    // So it is with a welcome page that an interrupted command has left.
    let has_port = has_port || (plan.is_resumed && port == 80 && super::front::is_of_nginx(port));
    if !has_port && TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_err() {
        return Err(format!(
            "another site or program has port {port}. Choose a free one with --port"
        ));
    }
    let php = PHP.into_iter().filter(|_| is_php && site::php_fpm().is_none());
    add_nginx(plan, php)?;
    let fill = |template: &str| {
        template
            .replace("@GROUP@", group.as_str())
            .replace("@SOCKET@", &site::php_socket(group).to_string_lossy())
            .replace("@INCLUDE@.", &site::include(group, "").to_string_lossy())
            .replace("@TOOLS@", &tool_files())
            .replace("@LINES@", &site::own_lines(group).to_string_lossy())
            .replace("@DIRECTORY@", &settings.unit.directory.to_string_lossy())
    };
    if is_php && !site::pool_file(group).exists() {
        let limit = (site::own_lines(group).join("uploads.conf"), SITE_UPLOADS.text.to_owned());
        let files = [limit, (site::pool_file(group), pool(group))];
        let new = |(path, text)| {
            Change::File(NewFile { path, text, rights: Rights::public(), is_secret: false })
        };
        plan.changes.extend(files.into_iter().filter(|(path, _)| !path.exists()).map(new));
        plan.notes.push(format!(
            "PHP's own sessions will be files that no other server sees. If the application calls session_start, set \
             php_value[session.save_path] to shared storage in the php.conf of: baton group set {group} --lines DIRECTORY. Or keep sessions in a database"
        ));
    }
    let has_ipv6 = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
    let hosts = [""].into_iter().chain(has_ipv6.then_some("[::]:"));
    let listen = [port].into_iter().chain(in_use).flat_map(|port| {
        hosts.clone().map(move |host| format!("listen {host}{port} default_server;"))
    });
    let body =
        include_str!("site.conf").replace("@LISTEN@", &Vec::from_iter(listen).join(" ")).replace(
            "@KIND@",
            if is_php { include_str!("php.conf") } else { include_str!("static.conf") },
        );
    let text = signed(&fill(&body));
    match present {
        Some(present) if !is_unchanged(&present) => {
            let how = match Edition::of_site(group) {
                Edition::First => format!(
                    ". It is the site of baton 0.5. For today's, move your changes to {}/own.conf, delete the site's file without a reload of nginx, and repeat this command",
                    site::own_lines(group).display()
                ),
                Edition::Second => String::new(),
            };
            plan.notes
                .push(format!("{} has your changes, and stays as it is{how}", path.display()));
        }
        // If the port is free, an earlier attempt has ended before the reload.
        Some(present)
            if present == text && TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_err() => {}
        _ => plan.changes.push(Change::Site {
            path,
            text,
            site: (group.clone(), if is_php { Site::Php } else { Site::Static }),
        }),
    }
    Ok(())
}

/// Returns the regular expression for the files that a PHP site sends to nobody.
fn tool_files() -> String {
    let names = site::TOOL_FILES.map(|name| name.replace('.', "\\.").replace('*', "[^/]*"));
    format!("/({})$", names.join("|"))
}

/// Returns the first configuration of a group's PHP-FPM.
pub(super) fn pool(group: &GroupName) -> String {
    include_str!("pool.conf")
        .replace("@GROUP@", group.as_str())
        .replace("@SOCKET@", &site::php_socket(group).to_string_lossy())
}

/// Whether a site is as baton has written it.
pub(super) fn is_unchanged(site: &str) -> bool {
    site.split_once('\n').is_some_and(|(_, body)| signed(body) == site)
}

/// Puts a line above a file by which baton sees whether a person has changed it.
fn signed(body: &str) -> String {
    let mut hash = blake3::hash(body.as_bytes()).to_hex();
    hash.truncate(8);
    format!("# Written by baton ({hash}), which keeps this file once you have changed it.\n{body}")
}
