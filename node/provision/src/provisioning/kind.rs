//! Plans what each kind of group needs: an engine for containers, or nginx and PHP-FPM for a site.

use std::path::Path;

use baton_base::id::GroupName;
use baton_document::kind::GroupKind;

use super::change::{FileOwnership, NewFile, PlanStep};
use super::file_site::FileSite;
use super::machine::{PortUser, UnitFact};
use super::{ProvisionRequest, ProvisioningPlan};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_files::engine::ContainerEngine;
use baton_files::paths::{DATA_DIR, current_link};
use baton_host::config::GroupConfig;
use baton_host::nginx::{limits, upload_limit};
use baton_host::site::{self, SiteEdition, SiteKind};
use baton_host::snippet_files::SITE_UPLOAD_LIMIT;
use baton_service::settings_support::provisioned_kind;

/// Packages for a server without PHP: the extensions that WordPress, Laravel, Symfony and MediaWiki
/// ask for.
const PHP_PACKAGES: [&str; 11] = [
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

/// Returns the group's table for `node.toml`.
pub(super) fn config_table(group: &GroupName, kind: GroupKind) -> String {
    match kind.is_site() {
        true => format!("[groups.{group}]\nsite = \"{}\"\n", kind.name()),
        false => format!("[groups.{group}.container]\nengine = \"{}\"\n", kind.name()),
    }
}

/// Adds the changes for a server that will have these `settings`.
pub(super) fn add_to(
    plan: &mut ProvisioningPlan<'_>,
    request: &ProvisionRequest,
    kind: GroupKind,
    settings: &GroupConfig,
) -> Result<(), String> {
    let group = &request.group;
    if let Some(existing_kind) = provisioned_kind(settings).filter(|it| *it != kind) {
        return Err(format!(
            "its node.toml has {group} as {}, and baton changes no value there. Remove that line, or name --kind {0}",
            existing_kind.name()
        ));
    }
    match engine_of(kind) {
        Some(engine) => add_engine(plan, engine),
        None => add_site(plan, request, kind, settings),
    }
}

pub(super) fn engine_of(kind: GroupKind) -> Option<ContainerEngine> {
    match kind {
        GroupKind::Docker => Some(ContainerEngine::Docker),
        GroupKind::Podman => Some(ContainerEngine::Podman),
        GroupKind::Static | GroupKind::Php => None,
    }
}

fn add_packages(
    plan: &mut ProvisioningPlan<'_>,
    packages: Vec<&'static str>,
) -> Result<(), String> {
    match packages.as_slice() {
        [] => {}
        package_names if !plan.machine.has_binary("apt-get") => {
            return Err(format!(
                "baton installs packages only with apt. Install what Debian calls {}",
                package_names.join(" ")
            ));
        }
        _ => plan.packages.extend(packages.into_iter().map(str::to_owned)),
    }
    Ok(())
}

/// Adds further packages, together with nginx if neither the server nor the plan has it.
pub(super) fn add_nginx(
    plan: &mut ProvisioningPlan<'_>,
    extra_packages: impl IntoIterator<Item = &'static str>,
) -> Result<(), String> {
    let is_new = !plan.machine.has_binary("nginx");
    add_packages(plan, is_new.then_some("nginx").into_iter().chain(extra_packages).collect())?;
    if is_new && !plan.drops_welcome_page() {
        plan.changes.push(PlanStep::DropDefaultSite);
    }
    let has_low_limits = (plan.machine.text(Path::new(limits::MAIN_FILE))).map_or(is_new, |text| {
        limits::raise(&text, plan.machine.web_user(), plan.machine.open_files_max()).is_some()
    });
    if has_low_limits && !plan.changes.iter().any(|it| matches!(it, PlanStep::RaiseNginxLimits)) {
        plan.changes.push(PlanStep::RaiseNginxLimits);
    }
    Ok(())
}

pub(super) fn add_engine(
    plan: &mut ProvisioningPlan<'_>,
    engine: ContainerEngine,
) -> Result<(), String> {
    let package = if engine == ContainerEngine::Docker { "docker.io" } else { "podman" };
    add_packages(plan, Vec::from_iter((!plan.machine.has_engine(engine)?).then_some(package)))?;
    if engine == ContainerEngine::Docker && !plan.machine.unit_is("docker", UnitFact::Active) {
        plan.changes.push(PlanStep::Start("docker"));
    } else if !plan.packages.contains(package) {
        plan.machine
            .ping_engine(engine)
            .map_err(|reason| format!("{engine} does not answer: {reason}"))?;
    }
    Ok(())
}

fn add_site(
    plan: &mut ProvisioningPlan<'_>,
    request: &ProvisionRequest,
    kind: GroupKind,
    settings: &GroupConfig,
) -> Result<(), String> {
    let (group, is_php, machine) = (&request.group, kind == GroupKind::Php, plan.machine);
    // The stored definition may have an earlier port. Only a port in the server's own table
    // overrides the request.
    let local_port = || settings.vars.get("port").and_then(|it| it.parse().ok());
    let port =
        request.port.filter(|_| !settings.overridden_keys.contains(&"port")).or_else(local_port);
    let port = port.ok_or("nginx needs a port for the site: add --port")?;
    let path = site::nginx_file(group);
    let current_text = machine.text(&path);
    let has_port =
        |port: u16| current_text.as_ref().is_some_and(|text| site::listens_on(text, port));
    // The balancers send to the current port until the rollout reaches this server.
    let old_port_in_use = local_port().filter(|old_port| *old_port != port && has_port(*old_port));
    // nginx still holds the port of a site whose file the admin has just deleted.
    let nginx_has_port = match &current_text {
        Some(_) => has_port(port),
        None => {
            local_port() == Some(port) && machine.exists(&current_link(Path::new(DATA_DIR), group))
        }
    };
    // It also holds port 80 for a welcome page that an interrupted command has left.
    let port_user = machine.port_user(port);
    let nginx_has_port =
        nginx_has_port || (plan.is_resumed && port == 80 && port_user == PortUser::Nginx);
    if !nginx_has_port && port_user != PortUser::Nobody {
        return Err(format!(
            "another site or program has port {port}. Choose a free one with --port"
        ));
    }
    let php_packages = PHP_PACKAGES.into_iter().filter(|_| is_php && !machine.has_php_fpm());
    add_nginx(plan, php_packages)?;
    if is_php && !machine.exists(&site::pool_file(group)) {
        let upload_limit_file = (
            site::snippets_directory(group).join("uploads.conf"),
            SITE_UPLOAD_LIMIT.text.to_owned(),
        );
        let files = [upload_limit_file, (site::pool_file(group), initial_pool_config(group))];
        let new_file_step = |(path, text)| {
            PlanStep::File(NewFile {
                path,
                text,
                ownership: FileOwnership::public(),
                is_secret: false,
            })
        };
        plan.changes
            .extend(files.into_iter().filter(|(path, _)| !machine.exists(path)).map(new_file_step));
        plan.notes.push(format!(
            "PHP's own sessions will be files that no other server sees. If the application calls session_start, set \
             php_value[session.save_path] to shared storage in the php.conf of: {}. Or keep sessions in a database",
            suggest(Fix::set_group(group).option("--lines", "DIRECTORY"))
        ));
    }
    let has_ipv6 = machine.has_ipv6();
    let ports = Vec::from_iter([port].into_iter().chain(old_port_in_use));
    let site_kind = if is_php { SiteKind::Php } else { SiteKind::Static };
    let directory = &settings.unit.directory;
    let text = FileSite { group, kind: site_kind, directory, ports: &ports, has_ipv6 }.render();
    if current_text.as_deref().is_some_and(site::believes_any_scheme) {
        plan.notes.push(format!(
            "PHP will get the scheme only from the balancers of {group}. Name any other proxy before it: {}",
            suggest(Fix::set_group(group).option("--cdn", "ADDRESS"))
        ));
    }
    match current_text {
        Some(current_text) if !site::is_unchanged(&current_text) => {
            let upgrade_advice = match SiteEdition::of_text(group, &current_text) {
                SiteEdition::First => format!(
                    ". It is the site of baton 0.5. For today's, move your changes to {}/own.conf, delete the site's file without a reload of nginx, and repeat this command",
                    site::snippets_directory(group).display()
                ),
                SiteEdition::Second => String::new(),
            };
            plan.notes.push(format!(
                "{} has your changes, and stays as it is{upgrade_advice}",
                path.display()
            ));
        }
        // If the port is free, an earlier attempt has ended before the reload.
        Some(current_text) if current_text == text && port_user != PortUser::Nobody => {}
        _ => plan.changes.push(PlanStep::Site { path, text, site: (group.clone(), site_kind) }),
    }
    Ok(())
}

pub(super) fn initial_pool_config(group: &GroupName) -> String {
    include_str!("pool.conf")
        .replace("@UPLOAD_LIMIT@", upload_limit::PHP_SIZE)
        .replace("@GROUP@", group.as_str())
        .replace("@SOCKET@", &site::php_socket(group).to_string_lossy())
}
