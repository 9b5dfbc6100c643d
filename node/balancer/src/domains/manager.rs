//! Keeps the certificates of one group valid: checks where each domain points, runs certbot when an
//! attempt is due, and reports what blocks a certificate.
//!
//! Routine renewal is left to certbot's own timer. This module acts only if a certificate is
//! missing, or its renewal is overdue.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use baton_base::id::GroupName;
use baton_base::text::shorten;
use baton_traffic::balancer::state::{CERTIFICATE_PROBLEM_BYTES_MAX, CertificateState};
use baton_traffic::site::certificate::{CertificateAttempts, DomainTarget, Urgency, Validity};
use baton_traffic::site::domain::Domain;
use serde::{Deserialize, Serialize};

use super::{SiteGrant, certbot, challenge};
use crate::haproxy_config::managed_upstream;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::format_local_time;
use baton_files::file;
use baton_host::clock;

/// Time after an admin's command during which nginx and the other balancers may not be ready for a
/// challenge.
const SETTLE_DURATION: Duration = Duration::from_secs(8);

/// Bounds of the interval between two probes of a domain. The interval is a twentieth of the time
/// since an admin's last command.
const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(1);
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// Attempts for one domain, as stored on disk.
#[derive(Default, Serialize, Deserialize)]
struct AttemptRecord {
    attempts: CertificateAttempts,
    /// Why the last attempt failed.
    failure: Option<String>,
}

/// Result of the last check of where a domain points.
#[derive(Clone, Copy)]
struct DomainProbe {
    at: Instant,
    target: DomainTarget,
    address: Option<IpAddr>,
}

/// State of the certificates of one group.
pub struct CertificateManager {
    group: GroupName,
    file: PathBuf,
    records: BTreeMap<Domain, AttemptRecord>,
    probes: BTreeMap<Domain, DomainProbe>,
    /// Time of an admin's last command, or of this daemon's start.
    requested_at: Instant,
}

impl CertificateManager {
    /// Loads the attempts that earlier runs of the daemon have recorded.
    pub fn new(data_dir: &Path, group: &GroupName) -> Self {
        let file = data_dir.join(managed_upstream::DIRECTORY).join(format!("{group}+attempts"));
        let records = std::fs::read(&file).ok().and_then(|it| serde_json::from_slice(&it).ok());
        Self {
            group: group.clone(),
            file,
            records: records.unwrap_or_default(),
            probes: BTreeMap::new(),
            requested_at: Instant::now(),
        }
    }

    /// Returns the domains for which certbot has run, and the file that records them.
    pub fn into_record(self) -> (Vec<Domain>, PathBuf) {
        (self.records.into_keys().collect(), self.file)
    }

    /// Resets all backoff, because an admin has asked for a certificate.
    pub fn reset_backoff(&mut self) {
        self.requested_at = Instant::now();
        self.probes.clear();
        self.records.values_mut().for_each(|it| it.attempts.reset_backoff());
    }

    /// Takes the next step for a domain. Returns its state; `None` if that is about to change.
    pub async fn step(
        &mut self,
        grant: &SiteGrant,
        domain: &Domain,
    ) -> Result<Option<CertificateState>, String> {
        let [configured_files, _] = grant.certificate_files(&self.group, domain);
        // Record a certificate that another group obtained, so that the removal of this group also
        // finds it.
        if !self.records.contains_key(domain) && certbot::certificate_files(domain).chain.exists() {
            self.records.insert(domain.clone(), AttemptRecord::default());
            self.store()?;
        }
        let validity = configured_files.read_for(domain).map(|it| it.validity);
        let valid_until = validity.map(|it| it.until);
        if validity.is_some_and(|it| it.urgency(clock::wall()).is_none()) {
            self.probes.remove(domain);
            if let Some(record) = self.records.get_mut(domain) {
                record.attempts.reset_backoff();
                record.failure = None;
            }
            return Ok(Some(CertificateState { valid_until, problem: None }));
        }
        let group = &self.group.clone();
        let (urgency, fix) = match grant.domains.has_own_certificate {
            true => (
                Urgency::Overdue,
                format!(
                    "Give a new one: {}",
                    suggest(Fix::set_group(group).option("--certificate", "FILE"))
                ),
            ),
            false => {
                let Some(probe) = self.probe(domain).await? else { return Ok(None) };
                if self.run_certbot_if_due(domain, probe.target, validity).await? {
                    return Ok(None);
                }
                self.explain_blocker(grant, domain, probe)
            }
        };
        let urgency = validity.and_then(|it| it.urgency(clock::wall())).unwrap_or(urgency);
        let problem = match valid_until {
            Some(end) if urgency == Urgency::Expired => {
                format!("the certificate of {domain} has expired on {}", format_local_time(end.0))
            }
            Some(end) => format!(
                "the certificate of {domain} ends on {}, and is not renewed",
                format_local_time(end.0)
            ),
            None => format!("{domain} has no certificate yet"),
        };
        Ok(Some(CertificateState {
            valid_until,
            problem: Some((
                urgency,
                shorten(&format!("{problem}. {fix}"), CERTIFICATE_PROBLEM_BYTES_MAX),
            )),
        }))
    }

    /// Returns where a domain points. Returns `None` if the probe failed so soon after a command
    /// that nginx may not have been ready.
    async fn probe(&mut self, domain: &Domain) -> Result<Option<DomainProbe>, String> {
        let interval =
            (self.requested_at.elapsed() / 20).clamp(PROBE_INTERVAL_MIN, PROBE_INTERVAL_MAX);
        let probe = match self.probes.get(domain).copied() {
            Some(last_probe) if last_probe.at.elapsed() < interval => last_probe,
            last_probe => {
                let (target, address) = challenge::probe_domain(domain)
                    .await
                    .map_err(|error| format!("{}: {error}", challenge::WEBROOT))?;
                // The domain now points here, so earlier failures are no reason to wait.
                if target == DomainTarget::Here
                    && last_probe.is_some_and(|it| it.target != DomainTarget::Here)
                {
                    self.records.entry(domain.clone()).or_default().attempts.reset_backoff();
                }
                DomainProbe { at: Instant::now(), target, address }
            }
        };
        self.probes.insert(domain.clone(), probe);
        let is_settled = probe.at.duration_since(self.requested_at) >= SETTLE_DURATION;
        Ok((is_settled || matches!(probe.target, DomainTarget::Here | DomainTarget::Nowhere))
            .then_some(probe))
    }

    /// Runs certbot if an attempt is due. Returns whether it ran.
    async fn run_certbot_if_due(
        &mut self,
        domain: &Domain,
        target: DomainTarget,
        old_validity: Option<Validity>,
    ) -> Result<bool, String> {
        let record = self.records.entry(domain.clone()).or_default();
        if !record.attempts.is_due(clock::wall(), target) {
            return Ok(false);
        }
        record.attempts.record(clock::wall());
        record.failure = Some("baton was stopped while certbot ran".to_owned());
        self.store()?;
        let has_new_certificate = || {
            certbot::certificate_files(domain)
                .read_for(domain)
                .is_some_and(|it| Some(it.validity) != old_validity)
        };
        let failure = match certbot::obtain(domain).await {
            Ok(()) => (!has_new_certificate())
                .then(|| "certbot has kept what it has: certbot certificates".to_owned()),
            Err(reason) => Some(reason),
        };
        match &failure {
            Some(why) => {
                tracing::warn!(group = %self.group, %domain, why, "the certificate authority gives no certificate")
            }
            None => tracing::info!(group = %self.group, %domain, "there is a new certificate"),
        }
        self.records.entry(domain.clone()).or_default().failure = failure;
        self.store().map(|()| true)
    }

    /// Explains why certbot cannot get a certificate at the moment.
    fn explain_blocker(
        &self,
        grant: &SiteGrant,
        domain: &Domain,
        probe: DomainProbe,
    ) -> (Urgency, String) {
        let (group, dns_record) = (&self.group, challenge::dns_record(domain));
        let address = probe.address.map(|it| it.to_string()).unwrap_or_default();
        let failure = self.records.get(domain).and_then(|it| it.failure.as_deref());
        let failure = failure.unwrap_or("the attempts of this hour are used up");
        let outcome_text = "and the certificate follows by itself";
        match probe.target {
            DomainTarget::Nowhere => {
                (Urgency::Awaited, format!("Set this record in DNS, {outcome_text}: {dns_record}"))
            }
            DomainTarget::Elsewhere => (
                Urgency::Awaited,
                format!(
                    "It leads to {address}, which does not pass challenges to this balancer. If that is a balancer of {group}, open tcp/80 between the two. Otherwise set this record in its place, {outcome_text}: {dns_record}"
                ),
            ),
            DomainTarget::Unreachable => (
                Urgency::Overdue,
                format!(
                    "It leads to {address}, which takes no connection at port 80, and the last attempt has failed: {failure}. Open tcp/80 and tcp/443 there, or set this record, {outcome_text}: {dns_record}"
                ),
            ),
            DomainTarget::Here => (
                Urgency::Overdue,
                format!(
                    "The last attempt has failed: {failure}. Details are in /var/log/letsencrypt. baton tries again by itself; to hurry that: {}",
                    suggest(
                        Fix::set_group(group)
                            .option("--domain", grant.domains.describe().replace(' ', ""))
                    )
                ),
            ),
        }
    }

    fn store(&self) -> Result<(), String> {
        let text = serde_json::to_string(&self.records).map_err(|it| it.to_string())?;
        file::replace(&self.file, &text)
            .map_err(|error| format!("{}: {error}", self.file.display()))
    }
}
