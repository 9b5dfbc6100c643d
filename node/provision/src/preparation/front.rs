//! Changes that a balancer needs for the domains of a group: nginx, certbot, and the grant by which its node writes the site.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_rollout::cluster::settings::definition::GroupDomains;
use baton_rollout::domain::Domain;
use serde::{Deserialize, Serialize};

use super::Plan;
use super::behind::claim_port;
use super::change::{Change, NewFile, Rights, indented, nginx_processes};
use super::kind::add_nginx;
use baton_api::systemctl::systemctl;
use baton_api::view::local_time;
use baton_balancer::configuration::files::difference;
use baton_balancer::domains::certificate::{Bundle, FILE_BYTES_MAX};
use baton_balancer::domains::{Grant, certbot, own_certificate, own_lines};
use baton_balancer::nginx::{Survey, preview};
use baton_balancer::program;
use baton_files::access::Access;
use baton_files::saved;
use baton_host::line_files::{DOMAIN_UPLOADS, Preset, place};
use baton_host::site::Edition;
use baton_host::{clock, processes, tcp_table};

/// Timers by which the packages of certbot renew certificates.
const TIMERS: [&str; 3] = ["certbot.timer", "certbot-renew.timer", "snap.certbot.renew.timer"];

/// Longest name that nginx takes without `server_names_hash_bucket_size`.
const NAME_BYTES_MAX: usize = 46;

/// Site that a balancer is to have.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Front {
    /// Domains to serve.
    pub domains: GroupDomains,
    /// New certificate of a person's own. Without it, the balancer keeps the one that it has.
    pub certificate: Option<Bundle>,
    /// Groups of the mesh, if they are known. A site of any other group is left over, and gives up its domains.
    pub groups: Option<BTreeSet<GroupName>>,
    /// Whether other groups give up these domains.
    #[serde(default)]
    pub takes_domains: bool,
    /// Whether the site has no domain, and gets each request at port 80 for which nginx has no other one.
    #[serde(default)]
    pub is_default_server: bool,
}

/// Returns the certificate that a person has given to a group on this server.
pub fn certificate_here(group: &GroupName) -> Option<Bundle> {
    Bundle::of(&saved::read(&own_certificate(group), FILE_BYTES_MAX).ok()?).ok()
}

impl Front {
    /// Returns the ports at which users reach the site.
    pub(super) fn ports(&self) -> &'static [u16] {
        match (self.domains.names.is_empty(), self.is_default_server) {
            (false, _) => &[80, 443],
            (true, true) => &[80],
            (true, false) => &[],
        }
    }

    pub(super) fn add_to(&self, plan: &mut Plan, group: &GroupName) -> Result<(), String> {
        let (names, before) = (&self.domains.names, Grant::load(group)?);
        let dropped =
            before.iter().flat_map(|it| &it.domains.names).filter(|it| !names.contains(it));
        for domain in dropped.filter(|it| certbot::pair(it).chain.exists()) {
            plan.notes.push(format!("certbot goes on renewing {domain}. To end that afterwards: certbot delete --cert-name {}", certbot::name(domain)));
        }
        let file = match &before {
            _ if self.is_default_server => self
                .add_default_server(plan, group)
                .map(|file| before.as_ref().map_or(file, |grant| grant.file.clone()))?,
            None if names.is_empty() => return Ok(()),
            Some(grant) if names.is_empty() && grant.behind.is_some() => return Ok(()),
            Some(grant) if names.is_empty() => grant.file.clone(),
            // Another file would leave the site in the earlier one.
            _ => self
                .add_programs(plan, group)
                .map(|file| before.as_ref().map_or(file, |it| it.file.clone()))?,
        };
        self.add_certificate(plan, group)?;
        let grant = Grant {
            domains: self.domains.clone(),
            file,
            behind: None,
            is_default_server: self.is_default_server,
            edition: Edition::Second,
        };
        if before.as_ref() != Some(&grant) {
            plan.changes.push(change_to(group, before.as_ref(), &grant)?);
        }
        // In this order, a domain that moves is never without a site.
        self.take_from_others(plan, group)
    }

    /// Adds an nginx whose port 80 is free. Returns the file for the site.
    fn add_default_server(&self, plan: &mut Plan, group: &GroupName) -> Result<PathBuf, String> {
        if runs("haproxy") {
            return Err("HAProxy runs there, and --default-server writes a site for nginx. Keep your frontend in HAProxy".to_owned());
        }
        let remedy = format!(
            "Give {group} a --domain. Or add --default-server=false, and let a site of your own lead to {group}"
        );
        let file = claim_port(plan, group, (80, &remedy), self.groups.as_ref())?;
        add_own_lines(plan, group, &[]);
        Ok(file)
    }

    /// Adds nginx and certbot. Returns the file for the site.
    fn add_programs(&self, plan: &mut Plan, group: &GroupName) -> Result<PathBuf, String> {
        if runs("haproxy") {
            return Err("HAProxy runs there, and --domain writes a site for nginx. Keep your frontend in HAProxy, and leave --domain out".to_owned());
        }
        let lacks_certbot =
            !self.domains.has_own_certificate && program::named("certbot").is_none();
        add_running_nginx(plan, self.ports(), lacks_certbot.then_some("certbot"))?;
        let survey = if !plan.packages.contains("nginx") {
            Survey::of(group, &self.domains.names)?
        } else {
            Survey::of_package(group)
        };
        if !self.domains.has_own_certificate
            && !plan.packages.contains("certbot")
            && !TIMERS.into_iter().any(runs)
        {
            match TIMERS.into_iter().find(|it| systemctl(&["cat", it]).is_ok()) {
                Some(timer) => plan.changes.push(Change::Start(timer)),
                None => plan.notes.push("certbot has no timer. Unless cron runs `certbot renew`, only a running baton renews certificates".to_owned()),
            }
        }
        add_own_lines(plan, group, &[]);
        if !survey.has_name_size
            && self.domains.names.iter().any(|it| it.as_str().len() > NAME_BYTES_MAX)
        {
            plan.changes.push(new_file(
                "/etc/nginx/conf.d/baton-long-names.conf".into(),
                "server_names_hash_bucket_size 256;\n",
            ));
        }
        plan.notes.extend(survey.notes);
        Ok(survey.file)
    }

    /// Takes the domains from other groups here, if a person has agreed or the mesh no longer has those groups.
    fn take_from_others(&self, plan: &mut Plan, group: &GroupName) -> Result<(), String> {
        for other in Grant::groups().iter().filter(|it| *it != group) {
            let Some(before) = Grant::load(other)? else { continue };
            let Some(domain) =
                before.domains.names.iter().find(|it| self.domains.names.contains(it))
            else {
                continue;
            };
            let exists = self.groups.as_ref().is_none_or(|it| it.contains(other));
            if exists && !self.takes_domains {
                return Err(format!(
                    "the group {other} has {domain}. To move it, once {group} has a release: baton group create {group} --domain {domain}"
                ));
            }
            let mut grant = before.clone();
            grant.domains.names.retain(|name| exists && !self.domains.names.contains(name));
            grant.domains.has_own_certificate &= !grant.domains.names.is_empty();
            plan.changes.push(change_to(other, Some(&before), &grant)?);
        }
        Ok(())
    }

    fn add_certificate(&self, plan: &mut Plan, group: &GroupName) -> Result<(), String> {
        if !self.domains.has_own_certificate || self.domains.names.is_empty() {
            let unused = Some(own_certificate(group)).filter(|it| it.exists());
            plan.notes.extend(unused.map(|it| format!("{} keeps your earlier certificate and its key. Delete it once no site shows it", it.display())));
            return Ok(());
        }
        let (path, present) = (own_certificate(group), certificate_here(group));
        let advice = "Add --certificate FILE, or --certificate none to let certbot get one";
        let bundle = self.certificate.as_ref().or(present.as_ref());
        let bundle = bundle.ok_or_else(|| {
            format!("{group} has a certificate of your own, which this server lacks. {advice}")
        })?;
        let end = bundle
            .check(&self.domains.names, clock::wall())
            .map_err(|why| format!("{why}. {advice}"))?;
        if bundle.lacks_chain() {
            plan.notes.push("the certificate comes without its chain, and clients refuse it unless they know its issuer. Use fullchain.pem, or add the intermediate's file".to_owned());
        }
        if present.as_ref() != Some(bundle) {
            let words = format!(
                "write your certificate, which ends on {}, and its key into {}",
                local_time(end.0),
                path.display()
            );
            plan.changes.push(Change::Replace {
                path,
                text: bundle.text().to_owned(),
                access: Access::Private,
                words,
            });
        }
        Ok(())
    }
}

fn runs(unit: &str) -> bool {
    systemctl(&["is-active", "--quiet", unit]).is_ok()
}

fn new_file(path: PathBuf, text: &str) -> Change {
    Change::File(NewFile {
        path,
        text: text.to_owned(),
        rights: Rights::public(),
        is_secret: false,
    })
}

/// Adds an nginx that runs and can have these ports, and a further package.
pub(super) fn add_running_nginx(
    plan: &mut Plan,
    ports: &[u16],
    package: Option<&'static str>,
) -> Result<(), String> {
    for &port in ports {
        if TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_err() && !is_of_nginx(port) {
            return Err(format!(
                "another program than nginx has port {port}. To find it: ss -ltnp 'sport = {port}'"
            ));
        }
    }
    add_nginx(plan, package)?;
    if program::named("nginx").is_none() || !runs("nginx") {
        plan.changes.push(Change::Start("nginx"));
    }
    Ok(())
}

/// Adds the first files with a person's own lines for a site, and these `further` ones. A person may delete or rename them.
pub(super) fn add_own_lines(plan: &mut Plan, group: &GroupName, further: &[Preset]) {
    let presets = [DOMAIN_UPLOADS].iter().chain(further).filter(|_| !own_lines(group).exists());
    plan.changes.extend(
        presets.filter_map(|preset| Some(new_file(place(group, preset.path)?, preset.text))),
    );
}

/// Returns the change that stores a grant, with the words for its effect.
pub(super) fn stored(group: &GroupName, grant: &Grant, words: String) -> Result<Change, String> {
    let text = serde_json::to_string_pretty(grant).map_err(|it| it.to_string())? + "\n";
    Ok(Change::Replace { path: Grant::path(group), text, access: Access::Public, words })
}

/// Returns the words for the step from an earlier form of a site to the present one, with the difference.
pub(super) fn update(group: &GroupName, before: &Grant, grant: &Grant) -> Option<String> {
    let earlier = (before.edition != grant.edition)
        .then(|| Grant { edition: before.edition, ..grant.clone() })?;
    let lines = difference(&preview(group, &earlier), &preview(group, grant));
    Some(format!("\nupdate the site in {}:{}", grant.file.display(), indented(&lines)))
}

/// Returns whether nginx listens at a port. Its files do not tell, because it may not have read them.
pub(super) fn is_of_nginx(port: u16) -> bool {
    let own = nginx_processes().into_iter().filter_map(processes::sockets).flatten().collect_set();
    tcp_table::listening().is_ok_and(|all| {
        all.iter().any(|socket| socket.local.port() == port && own.contains(&socket.inode))
    })
}

/// Returns the change that stores a grant. A first one shows the site as it will be with its certificates.
fn change_to(group: &GroupName, before: Option<&Grant>, grant: &Grant) -> Result<Change, String> {
    let (path, GroupDomains { names, has_own_certificate }) = (Grant::path(group), &grant.domains);
    let earlier = before.map_or(&[][..], |it| &it.domains.names);
    let dropped =
        Vec::from_iter(earlier.iter().filter(|it| !names.contains(it)).map(Domain::as_str));
    let mut words = Vec::new();
    if !dropped.is_empty() {
        words.push(format!("stop serving {} for {group}", dropped.join(", ")));
    }
    match (before.is_some_and(|before| before.is_default_server), grant.is_default_server) {
        (true, false) => words.push(format!("stop serving {group} for any name at port 80")),
        (false, true) => words.push(format!(
            "serve {group} by HTTP at port 80, for each name that no other site has, and note that in {}\nkeep {} up to date:{}",
            path.display(),
            grant.file.display(),
            indented(&preview(group, grant))
        )),
        _ => {}
    }
    if !names.is_empty() && !has_own_certificate {
        words.push(format!(
            "let certbot get certificates, for which you agree to {}",
            certbot::terms()
        ));
    }
    if !names.is_empty() {
        words.push(format!(
            "serve {} for {group}, and note that in {}",
            grant.domains.describe(),
            path.display()
        ));
    }
    let mut words = words.join("\n");
    if !names.is_empty() && earlier.is_empty() {
        let site = indented(&preview(group, grant));
        words += &format!(
            "\nkeep {} up to date, with this for each domain:{site}",
            grant.file.display()
        );
    } else if !names.is_empty() {
        words.extend(before.and_then(|before| update(group, before, grant)));
    }
    stored(group, grant, words)
}
