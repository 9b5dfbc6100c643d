//! `baton doctor`: the list of problems from fresh self-checks and visits, without the wait for a second look.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use serde::{Deserialize, Serialize};

use super::{Observations, balancer, files, servers};
use baton_api::caller::Caller;
use baton_api::client::Client;
use baton_api::exit::Failed;
use baton_api::finding::Finding;
use baton_api::fix::{Fix, Reader};
use baton_api::view::{SiteView, Status};
use baton_base::collect::CollectTree as _;

/// Time in which the voters elect a leader, with a margin.
const ELECTED_WITHIN: Duration = Duration::from_secs(10);

/// Result of `baton doctor`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Examination {
    /// Whether there is no problem.
    pub well: bool,
    /// Problems, as `baton status` has them.
    pub problems: Vec<Finding>,
    /// The same in words.
    pub findings: Vec<WordedFinding>,
    /// Limits of what baton can see or do here. They are no problems.
    pub advice: Vec<String>,
    /// Front page of each group that has a release, through each of its balancers.
    pub sites: BTreeMap<String, Vec<SiteView>>,
}

/// Problem in the words for one reader.
#[derive(Debug, Serialize, Deserialize)]
pub struct WordedFinding {
    /// Name of the check, for scripts.
    pub check: String,
    /// Server or group that has the problem, if it is a single one.
    pub subject: Option<String>,
    /// Description.
    pub problem: String,
    /// Steps that help, one on each line.
    pub fix: String,
}

impl WordedFinding {
    /// Words a problem. The advice to run `baton doctor` would be none here.
    pub fn new(finding: &Finding, reader: &Reader) -> Self {
        let fixes = finding.fixes.iter().map(|fix| match *fix == Fix::doctor() {
            true => Fix::journal("baton").hint("if that lasts").to_text(reader),
            false => fix.to_text(reader),
        });
        Self {
            check: finding.kind.check().to_owned(),
            subject: finding.subject.clone(),
            problem: finding.problem.clone() + &finding.others(),
            fix: Vec::from_iter(fixes).join("\n"),
        }
    }

    /// Returns the problem, with its fixes on the next lines.
    pub fn to_text(&self) -> String {
        let subject =
            self.subject.as_ref().map(|subject| format!("{subject}: ")).unwrap_or_default();
        self.fix
            .lines()
            .fold(subject + &self.problem, |text, fix| format!("{text}\n    {}", fix.trim()))
    }
}

impl Examination {
    /// Adds problems.
    pub fn add(&mut self, problems: Vec<Finding>, reader: &Reader) {
        self.findings.extend(problems.iter().map(|problem| WordedFinding::new(problem, reader)));
        self.problems.extend(problems);
        self.well = self.findings.is_empty();
    }
}

impl Observations {
    /// Asks the daemon, which asks all others. Takes some seconds if a server does not answer.
    pub async fn collect(client: &Client) -> Result<Self, Failed> {
        Ok(Self { status: client.status().await?, health: client.health().await? })
    }

    /// Like [`Self::collect`], but gives a majority that answers the time to elect its leader. The advice for a lost quorum would do harm there.
    async fn after_election(client: &Client) -> Result<Self, Failed> {
        let until = Instant::now() + ELECTED_WITHIN;
        loop {
            let is_last = Instant::now() >= until;
            let seen = Self::collect(client).await?;
            let Status { leader, voters, .. } = &seen.status;
            let answering = voters.iter().filter(|it| !seen.health.silent.contains(it)).count();
            if leader.is_some() || answering * 2 <= voters.len() || is_last {
                return Ok(seen);
            }
            tokio::time::sleep(ELECTED_WITHIN / 10).await;
        }
    }
}

/// Checks this server, and with the help of the others the whole mesh.
pub async fn examine(caller: &Caller, reader: &Reader) -> Result<Examination, Failed> {
    let mut result = Examination::default();
    result.add(files::check(&caller.data_dir), reader);
    if let Some(finding) = files::check_daemon(caller)? {
        result.add(vec![finding], reader);
        return Ok(result);
    }
    let mut seen = Observations::after_election(&caller.client).await?;
    result.sites = sites_of(&caller.client, &seen.status).await;
    for (group, views) in &result.sites {
        seen.status.sites.entry(group.clone()).or_default().views.clone_from(views);
    }
    let mut problems = Finding::merged(seen.judge(|_| true));
    for problem in &mut problems {
        problem.since = seen
            .status
            .problems
            .iter()
            .find(|known| known.id() == problem.id())
            .and_then(|known| known.since);
    }
    result.add(problems, reader);
    result.advice.extend(seen.status.caveats());
    result.advice.extend(balancer::http_checks(&seen));
    result.advice.extend(
        balancer::remarks(&seen, true).map(|remark| WordedFinding::new(&remark, reader).to_text()),
    );
    result.advice.extend(servers::unclear_variables(&seen));
    result.advice.extend(servers::open_pages(&seen));
    Ok(result)
}

async fn sites_of(client: &Client, status: &Status) -> BTreeMap<String, Vec<SiteView>> {
    let groups = status.groups.iter().filter(|it| it.version.is_some() && !it.watchers.is_empty());
    let asked =
        groups.map(async |it| (it.name.clone(), client.sites(&it.name).await.unwrap_or_default()));
    join_all(asked).await.into_iter().collect_map()
}
