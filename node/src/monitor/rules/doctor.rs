//! The checks of `baton doctor`: it applies the rules to fresh self-checks and site visits (baton's
//! own test requests), and does not wait for a second check to confirm a problem.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};

use super::{Observations, balancer, local, servers};
use baton_api::client::ApiClient;
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::fix::{Fix, ShellContext};
use baton_api::problems::{Problem, ProblemKind};
use baton_api::request::PlanRequest;
use baton_api::view::{MeshStatus, SiteView};
use baton_api::wait::observe_until;
use baton_base::collect::CollectTree as _;

/// Time that the voters need to elect a leader, with a margin.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Result of `baton doctor`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DoctorReport {
    /// Whether there is no problem.
    #[serde(rename = "well")]
    pub is_healthy: bool,
    /// The problems, as `baton status` reports them.
    pub problems: Vec<Problem>,
    /// The same problems, rendered as text.
    #[serde(rename = "findings")]
    pub rendered_problems: Vec<RenderedProblem>,
    /// Limits of what baton can see or do here. These are not problems.
    pub advice: Vec<String>,
    /// Front page of each group that has a release, through each of its balancers.
    pub sites: BTreeMap<String, Vec<SiteView>>,
}

/// A problem, rendered as text for one reader.
#[derive(Debug, Serialize, Deserialize)]
pub struct RenderedProblem {
    /// Name of the check, for scripts.
    pub check: String,
    /// Server or group that has the problem, if it is a single one.
    pub subject: Option<String>,
    pub problem: String,
    /// Steps that fix the problem, one per line.
    pub fix: String,
}

impl RenderedProblem {
    /// Renders a problem. The advice to run `baton doctor` is replaced, because the reader is
    /// already running it.
    pub fn new(problem: &Problem, reader: &ShellContext) -> Self {
        let fixes = problem.fixes.iter().map(|fix| match *fix == Fix::doctor() {
            true => Fix::journal("baton").hint("if that lasts").to_text(reader),
            false => fix.to_text(reader),
        });
        Self {
            check: problem.kind.check().to_owned(),
            subject: problem.subject.clone(),
            problem: problem.problem.clone() + &problem.also_affected(),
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

impl DoctorReport {
    pub fn add(&mut self, problems: Vec<Problem>, reader: &ShellContext) {
        self.rendered_problems
            .extend(problems.iter().map(|problem| RenderedProblem::new(problem, reader)));
        self.problems.extend(problems);
        self.is_healthy = self.rendered_problems.is_empty();
    }
}

impl Observations {
    /// Queries the daemon, which queries all other servers. Takes a few seconds if a server does
    /// not respond.
    pub async fn collect(client: &ApiClient) -> Result<Self, CommandError> {
        Ok(Self { status: client.status().await?, health: client.health().await? })
    }

    /// Like [`Self::collect`], but if a majority responds, waits for it to elect a leader. The
    /// advice for a lost quorum would do harm in that case.
    async fn collect_after_election(client: &ApiClient) -> Result<Self, CommandError> {
        let is_electing = |observations: &Self| {
            let MeshStatus { leader, voters, .. } = &observations.status;
            let responding = voters.iter().filter(|it| !observations.health.silent.contains(it));
            leader.is_none() && responding.count() * 2 > voters.len()
        };
        let collect = || Self::collect(client);
        observe_until(ELECTION_TIMEOUT, collect, |it| !it.as_ref().is_ok_and(is_electing)).await
    }
}

/// Checks this server and, through its daemon, the whole mesh.
pub async fn diagnose(
    context: &ClientContext,
    reader: &ShellContext,
    server: Option<&str>,
) -> Result<DoctorReport, CommandError> {
    // A reader on another machine needs the server's name, and commands that reach it.
    let named = |problem: Problem| match server {
        Some(name) => Problem {
            subject: Some(name.to_owned()),
            servers: vec![name.to_owned()],
            fixes: problem.fixes.iter().map(|fix| fix.clone().on(name)).collect(),
            ..problem
        },
        None => problem,
    };
    let mut report = DoctorReport::default();
    report.add(local::check(&context.data_dir).into_iter().map(named).collect(), reader);
    if let Some(problem) = local::check_daemon(context)? {
        report.add(vec![named(problem)], reader);
        return Ok(report);
    }
    let mut observations = Observations::collect_after_election(&context.client).await?;
    let (client, status) = (&context.client, &observations.status);
    let (sites, split_data) = tokio::join!(visit_sites(client, status), split_data(client, status));
    report.sites = sites;
    for (group, views) in &report.sites {
        observations.status.sites.entry(group.clone()).or_default().views.clone_from(views);
    }
    let mut problems = Problem::merge_similar(observations.find_problems(|_| true));
    for problem in &mut problems {
        problem.since = observations
            .status
            .problems
            .iter()
            .find(|earlier_problem| earlier_problem.id() == problem.id())
            .and_then(|earlier_problem| earlier_problem.since);
    }
    report.add(problems, reader);
    match split_data {
        Ok(problems) => report.add(problems, reader),
        Err(failed) => {
            report.advice.push(format!("shared storage was not tested: {}", failed.message))
        }
    }
    report.advice.extend(observations.status.caveats());
    report.advice.extend(balancer::http_checks(&observations));
    report.advice.extend(
        balancer::config_warnings(&observations, true)
            .map(|warning| RenderedProblem::new(&warning, reader).to_text()),
    );
    report.advice.extend(servers::unclear_variables(&observations));
    report.advice.extend(servers::open_web_pages(&observations));
    Ok(report)
}

/// Finds servers that no longer share their uploads, as after a lost mount. Only a plan tests that,
/// because the test writes to the storage.
async fn split_data(client: &ApiClient, status: &MeshStatus) -> Result<Vec<Problem>, CommandError> {
    let mut problems = Vec::new();
    for group in status.groups.iter().filter(|group| {
        let is_serving = status.leader.is_some() && group.version.is_some();
        is_serving && group.members > 1 && !group.settings.persist.is_empty()
    }) {
        let name = group.name.parse().map_err(CommandError::error)?;
        let plan = client.plan(&PlanRequest::new(name)).await?;
        problems.extend(plan.problems_of(ProblemKind::SplitData).map(|problem| Problem {
            subject: Some(group.name.clone()),
            group: Some(group.name.clone()),
            ..problem.clone()
        }));
    }
    Ok(problems)
}

async fn visit_sites(client: &ApiClient, status: &MeshStatus) -> BTreeMap<String, Vec<SiteView>> {
    let groups =
        status.groups.iter().filter(|group| group.version.is_some() && !group.watchers.is_empty());
    let requests = groups.map(async |group| {
        (group.name.clone(), client.sites(&group.name).await.unwrap_or_default())
    });
    join_all(requests).await.into_iter().collect_map()
}
