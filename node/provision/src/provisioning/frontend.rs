//! Plans the changes that a balancer needs to serve the domains of a group: nginx, certbot, and a
//! grant.
//!
//! The grant is a file that allows the daemon to write the group's nginx site.

use std::collections::BTreeSet;
use std::path::PathBuf;

use baton_base::id::GroupName;
use baton_document::domains::GroupDomains;
use baton_traffic::balancer::external::IpNetwork;
use baton_traffic::site::domain::Domain;
use serde::{Deserialize, Serialize};

use super::ProvisioningPlan;
use super::change::{FileOwnership, NewFile, PlanStep, indented};
use super::external_balancer::claim_port;
use super::kind::add_nginx;
use super::machine::{Machine, PortUser, UnitFact};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::format_local_time;
use baton_balancer::domains::certificate::{CertificateBundle, FILE_BYTES_MAX};
use baton_balancer::domains::{SiteGrant, certbot, custom_certificate_path, own_lines};
use baton_balancer::nginx::NginxSurvey;
use baton_files::access::FileAccess;
use baton_files::text_file;
use baton_host::snippet_files::{BALANCER_UPLOAD_LIMIT, PresetSnippet, local_path};

/// Timers by which the packages of certbot renew certificates.
const CERTBOT_TIMERS: [&str; 3] =
    ["certbot.timer", "certbot-renew.timer", "snap.certbot.renew.timer"];

/// Longest name that nginx takes without `server_names_hash_bucket_size`.
const NAME_BYTES_MAX: usize = 46;

/// Desired site on a balancer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FrontendSite {
    /// Domains to serve.
    pub domains: GroupDomains,
    /// New custom certificate. With `None`, the balancer keeps the one that it has.
    pub certificate: Option<CertificateBundle>,
    /// Groups of the mesh, if they are known. A site of any other group is left over, and gives up
    /// its domains.
    pub groups: Option<BTreeSet<GroupName>>,
    /// Whether other groups give up these domains.
    #[serde(default)]
    pub takes_domains: bool,
    /// Whether the site has no domain, and gets each request on port 80 that matches no other site.
    #[serde(default)]
    pub is_default_server: bool,
}

/// Returns the custom certificate that the admin has given to a group on this server.
pub fn local_certificate(group: &GroupName) -> Option<CertificateBundle> {
    CertificateBundle::from_pem(
        &text_file::read(&custom_certificate_path(group), FILE_BYTES_MAX).ok()?,
    )
    .ok()
}

impl FrontendSite {
    pub(super) fn add_to(
        &self,
        plan: &mut ProvisioningPlan<'_>,
        group: &GroupName,
        cdn: Option<&BTreeSet<IpNetwork>>,
    ) -> Result<(), String> {
        let (names, old_grant) =
            (&self.domains.names, plan.machine.json::<SiteGrant>(&SiteGrant::path(group))?);
        let machine = plan.machine;
        let dropped_domains =
            old_grant.iter().flat_map(|it| &it.domains.names).filter(|it| !names.contains(it));
        for domain in dropped_domains
            .filter(|domain| machine.exists(&certbot::certificate_files(domain).chain))
        {
            plan.notes.push(format!("certbot goes on renewing {domain}. To end that afterwards: certbot delete --cert-name {}", certbot::certificate_name(domain)));
        }
        let file = match &old_grant {
            _ if self.is_default_server => self
                .add_default_server(plan, group)
                .map(|file| old_grant.as_ref().map_or(file, |grant| grant.file.clone()))?,
            None if names.is_empty() => return Ok(()),
            Some(grant) if names.is_empty() && grant.external_balancer.is_some() => return Ok(()),
            Some(grant) if names.is_empty() => grant.file.clone(),
            // Keep the earlier file. With another one, the site would also stay in the earlier
            // file.
            _ => self
                .add_nginx_and_certbot(plan, group)
                .map(|file| old_grant.as_ref().map_or(file, |it| it.file.clone()))?,
        };
        self.add_certificate(plan, group)?;
        let grant = SiteGrant {
            domains: self.domains.clone(),
            file,
            external_balancer: None,
            cdn: granted_cdn(cdn, old_grant.as_ref()),
            is_default_server: self.is_default_server,
            edition: Default::default(),
        };
        if old_grant.as_ref() != Some(&grant) {
            plan.changes.push(grant_change(machine, group, old_grant.as_ref(), &grant)?);
        }
        // In this order, a domain that moves is never without a site.
        self.take_from_others(plan, group)
    }

    /// Adds an nginx whose port 80 is free. Returns the file for the site.
    fn add_default_server(
        &self,
        plan: &mut ProvisioningPlan<'_>,
        group: &GroupName,
    ) -> Result<PathBuf, String> {
        if plan.machine.unit_is("haproxy", UnitFact::Active) {
            return Err("HAProxy runs there, and --default-server writes a site for nginx. Keep your frontend in HAProxy".to_owned());
        }
        let remedy = format!(
            "Give {group} a --domain. Or add --default-server=false, and let a site of your own lead to {group}"
        );
        let file = claim_port(plan, group, (80, &remedy), self.groups.as_ref())?;
        add_preset_snippets(plan, group, &[]);
        Ok(file)
    }

    /// Plans nginx, and certbot unless the group has a custom certificate. Returns the file for the
    /// site.
    fn add_nginx_and_certbot(
        &self,
        plan: &mut ProvisioningPlan<'_>,
        group: &GroupName,
    ) -> Result<PathBuf, String> {
        if plan.machine.unit_is("haproxy", UnitFact::Active) {
            return Err("HAProxy runs there, and --domain writes a site for nginx. Keep your frontend in HAProxy, and leave --domain out".to_owned());
        }
        let lacks_certbot =
            !self.domains.has_own_certificate && !plan.machine.has_binary("certbot");
        add_running_nginx(plan, &[80, 443], lacks_certbot.then_some("certbot"))?;
        let nginx_config = if !plan.packages.contains("nginx") {
            plan.machine.survey_nginx(group, &self.domains.names)?
        } else {
            NginxSurvey::debian_default(group)
        };
        if !self.domains.has_own_certificate
            && !plan.packages.contains("certbot")
            && !CERTBOT_TIMERS
                .into_iter()
                .any(|timer| plan.machine.unit_is(timer, UnitFact::Active))
        {
            match CERTBOT_TIMERS.into_iter().find(|it| plan.machine.unit_is(it, UnitFact::Exists)) {
                Some(timer) => plan.changes.push(PlanStep::Start(timer)),
                None => plan.notes.push("certbot has no timer. Unless cron runs `certbot renew`, only a running baton renews certificates".to_owned()),
            }
        }
        add_preset_snippets(plan, group, &[]);
        if !nginx_config.has_names_bucket_size
            && self.domains.names.iter().any(|it| it.as_str().len() > NAME_BYTES_MAX)
        {
            plan.changes.push(new_file(
                "/etc/nginx/conf.d/baton-long-names.conf".into(),
                "server_names_hash_bucket_size 256;\n",
            ));
        }
        plan.notes.extend(nginx_config.notes);
        Ok(nginx_config.file)
    }

    /// Takes the domains from other groups on this server, if the admin has agreed or the mesh no
    /// longer has those groups.
    fn take_from_others(
        &self,
        plan: &mut ProvisioningPlan<'_>,
        group: &GroupName,
    ) -> Result<(), String> {
        for (other_group, old_grant) in &plan.machine.other_grants(group)? {
            let Some(domain) =
                old_grant.domains.names.iter().find(|it| self.domains.names.contains(it))
            else {
                continue;
            };
            let other_group_exists = self.groups.as_ref().is_none_or(|it| it.contains(other_group));
            if other_group_exists && !self.takes_domains {
                return Err(format!(
                    "the group {other_group} has {domain}. To move it, once {group} has a release: {}",
                    suggest(Fix::create_group(group).option("--domain", domain))
                ));
            }
            let mut grant = old_grant.clone();
            grant
                .domains
                .names
                .retain(|name| other_group_exists && !self.domains.names.contains(name));
            grant.domains.has_own_certificate &= !grant.domains.names.is_empty();
            plan.changes.push(grant_change(plan.machine, other_group, Some(old_grant), &grant)?);
        }
        Ok(())
    }

    fn add_certificate(
        &self,
        plan: &mut ProvisioningPlan<'_>,
        group: &GroupName,
    ) -> Result<(), String> {
        if !self.domains.has_own_certificate || self.domains.names.is_empty() {
            let unused_certificate =
                Some(custom_certificate_path(group)).filter(|it| plan.machine.exists(it));
            plan.notes.extend(unused_certificate.map(|file| format!("{} keeps your earlier certificate and its key. Delete it once no site shows it", file.display())));
            return Ok(());
        }
        let path = custom_certificate_path(group);
        let current_bundle =
            plan.machine.text(&path).and_then(|text| CertificateBundle::from_pem(&text).ok());
        let advice = "Add --certificate FILE, or --certificate none to let certbot get one";
        let bundle = self.certificate.as_ref().or(current_bundle.as_ref());
        let bundle = bundle.ok_or_else(|| {
            format!("{group} has a certificate of your own, which this server lacks. {advice}")
        })?;
        let expires_at = bundle
            .check(&self.domains.names, plan.machine.now())
            .map_err(|reason| format!("{reason}. {advice}"))?;
        if bundle.is_missing_chain() {
            plan.notes.push("the certificate comes without its chain, and clients refuse it unless they know its issuer. Use fullchain.pem, or add the intermediate's file".to_owned());
        }
        if current_bundle.as_ref() != Some(bundle) {
            let description = format!(
                "write your certificate, which ends on {}, and its key into {}",
                format_local_time(expires_at.0),
                path.display()
            );
            plan.changes.push(PlanStep::Replace {
                path,
                text: bundle.text().to_owned(),
                access: FileAccess::Private,
                description,
            });
        }
        Ok(())
    }
}

fn new_file(path: PathBuf, text: &str) -> PlanStep {
    PlanStep::File(NewFile {
        path,
        text: text.to_owned(),
        ownership: FileOwnership::public(),
        is_secret: false,
    })
}

/// Plans a running nginx that can listen on these ports, and optionally another package.
pub(super) fn add_running_nginx(
    plan: &mut ProvisioningPlan<'_>,
    ports: &[u16],
    package: Option<&'static str>,
) -> Result<(), String> {
    for &port in ports {
        if plan.machine.port_user(port) == PortUser::Other {
            return Err(format!(
                "another program than nginx has port {port}. To find it: ss -ltnp 'sport = {port}'"
            ));
        }
    }
    add_nginx(plan, package)?;
    if !plan.machine.unit_is("nginx", UnitFact::Active)
        || plan.machine.unit_is("nginx", UnitFact::Disabled)
    {
        plan.changes.push(PlanStep::Start("nginx"));
    }
    Ok(())
}

/// Adds the initial config snippets of a site, and those in `extra_presets`. The user may delete
/// or rename them.
pub(super) fn add_preset_snippets(
    plan: &mut ProvisioningPlan<'_>,
    group: &GroupName,
    extra_presets: &[PresetSnippet],
) {
    let is_new = !plan.machine.exists(&own_lines(group));
    for preset in [BALANCER_UPLOAD_LIMIT].iter().chain(extra_presets) {
        let file = local_path(group, preset.path)
            .filter(|file| is_new || plan.pending_files.contains(file));
        let file = file
            .filter(|_| !super::snippets::is_overridden_by_settings(plan.machine, group, preset));
        plan.changes.extend(file.map(|file| new_file(file, preset.text)));
    }
}

/// Returns the CDN for a new grant: the `desired` one, or else that of the old grant.
pub(super) fn granted_cdn(
    desired: Option<&BTreeSet<IpNetwork>>,
    old_grant: Option<&SiteGrant>,
) -> BTreeSet<IpNetwork> {
    desired.or(old_grant.map(|grant| &grant.cdn)).cloned().unwrap_or_default()
}

/// Describes a change of the CDN whose scheme a site believes.
pub(super) fn describe_cdn(old_grant: Option<&SiteGrant>, grant: &SiteGrant) -> Option<String> {
    let has_changed = old_grant.map_or(!grant.cdn.is_empty(), |old| old.cdn != grant.cdn);
    has_changed.then(|| match grant.cdn.is_empty() {
        true => "stop taking the scheme from a CDN".to_owned(),
        false => "take the scheme from X-Forwarded-Proto, if the CDN sends the request".to_owned(),
    })
}

/// Returns the change that stores a grant.
pub(super) fn store_grant(
    group: &GroupName,
    grant: &SiteGrant,
    description: String,
) -> Result<PlanStep, String> {
    let text = serde_json::to_string_pretty(grant).map_err(|it| it.to_string())? + "\n";
    Ok(PlanStep::Replace {
        path: SiteGrant::path(group),
        text,
        access: FileAccess::Public,
        description,
    })
}

/// Returns the change that stores a grant. For a first grant, the description shows the site as it
/// will be with its certificates.
fn grant_change(
    machine: &dyn Machine,
    group: &GroupName,
    old_grant: Option<&SiteGrant>,
    grant: &SiteGrant,
) -> Result<PlanStep, String> {
    let (path, GroupDomains { names, has_own_certificate }) =
        (SiteGrant::path(group), &grant.domains);
    let old_domains = old_grant.map_or(&[][..], |it| &it.domains.names);
    let dropped_domains =
        Vec::from_iter(old_domains.iter().filter(|it| !names.contains(it)).map(Domain::as_str));
    let mut lines = Vec::from_iter(describe_cdn(old_grant, grant));
    if !dropped_domains.is_empty() {
        lines.push(format!("stop serving {} for {group}", dropped_domains.join(", ")));
    }
    match (old_grant.is_some_and(|old_grant| old_grant.is_default_server), grant.is_default_server) {
        (true, false) => lines.push(format!("stop serving {group} for any name at port 80")),
        (false, true) => lines.push(format!(
            "serve {group} by HTTP at port 80, for each name that no other site has, and note that in {}\nkeep {} up to date:{}",
            path.display(),
            grant.file.display(),
            indented(&machine.preview_site(group, grant))
        )),
        _ => {}
    }
    if !names.is_empty() && !has_own_certificate {
        lines.push(format!(
            "let certbot get certificates, for which you agree to {}",
            machine.certificate_terms()
        ));
    }
    if !names.is_empty() {
        lines.push(format!(
            "serve {} for {group}, and note that in {}",
            grant.domains.describe(),
            path.display()
        ));
    }
    let mut description = lines.join("\n");
    if !names.is_empty() && old_domains.is_empty() {
        let site = indented(&machine.preview_site(group, grant));
        description += &format!(
            "\nkeep {} up to date, with a site for each domain:{site}",
            grant.file.display()
        );
    }
    store_grant(group, grant, description)
}
