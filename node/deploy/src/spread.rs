//! Follows a release that is seeded without a rollout: makes sure that a group fetches it, and waits
//! until its servers have verified it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use baton_api::context::{ClientContext, ProgressTimer, user_name};
use baton_api::exit::{CommandError, Exit};
use baton_api::request::PrefetchRequest;
use baton_api::view::{FetchState, GroupView, SeedResult, ServerFetch, format_bytes, list_names};
use baton_release::header::SourceKind;
use serde::Serialize;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long the wait goes on while each remaining server is silent, failing or idle. A daemon
/// restarts, and makes room by deleting old releases, in less time.
const STUCK_TIMEOUT: Duration = Duration::from_secs(30);

/// A server that fetches the release.
#[derive(Serialize)]
pub struct ReleaseReceiver {
    #[serde(flatten)]
    pub fetch: ServerFetch,
    /// Time from the start of the seeding until the server was seen to have the release.
    pub seconds: Option<f64>,
}

pub struct ReleaseSpread<'a> {
    pub context: &'a ClientContext,
    pub release: &'a SeedResult,
    /// Group that the release is meant for, if one is known.
    pub group: Option<&'a GroupView>,
    pub source_kind: SourceKind,
    pub started_at: Instant,
}

impl ReleaseSpread<'_> {
    /// Tells the group to fetch and keep the release, if that is plain or the group has no service yet.
    /// Returns the servers that fetch it.
    ///
    /// # Errors
    /// The inner error says why no server does.
    pub async fn start(&self) -> Result<Result<Vec<ServerFetch>, String>, CommandError> {
        let SeedResult { release, service, version, .. } = self.release;
        let mut rejection = None;
        if let Some(group) =
            self.group.filter(|group| group.service.is_none() || self.source_kind.is_plain())
        {
            let request = PrefetchRequest { release: release.clone(), person: user_name() };
            rejection = self.context.client.prefetch(&group.name, &request).await.err();
        }
        let servers = self.servers().await?;
        let reason = match (self.group, rejection) {
            // A key that only publishes may spread a release, and decides nothing about a group.
            (_, Some(CommandError { message, exit })) if !servers.is_empty() => {
                let message = format!(
                    "{version} spreads, but is not kept across a newer deployment: {message}"
                );
                if exit != Exit::Refused {
                    return Err(CommandError { message, exit });
                }
                self.context.console.warn(&message);
                return Ok(Ok(servers));
            }
            _ if !servers.is_empty() => return Ok(Ok(servers)),
            (_, Some(rejection)) => rejection.message,
            (None, _) => format!("no group runs {service}. Name the group with -g"),
            (Some(GroupView { name, members: 0, .. }), _) => format!("{name} has no server"),
            (Some(GroupView { name, service: Some(other), .. }), _) if other != service => {
                format!("{name} runs {other}")
            }
            (Some(GroupView { name, .. }), _) => format!(
                "{name} has had a newer release. Go back to this one with `baton rollback --to`, or deploy its files as a new version"
            ),
        };
        Ok(Err(format!("no server will fetch {service} {version}: {reason}")))
    }

    /// Returns the servers of the group, or of all groups that fetch the release if none is known.
    async fn servers(&self) -> Result<Vec<ServerFetch>, CommandError> {
        let mut servers = self.context.client.release_servers(&self.release.release).await?;
        servers.retain(|server| {
            self.group
                .is_none_or(|group| server.groups.iter().any(|name| name.as_str() == group.name))
        });
        Ok(servers)
    }

    /// Shows each server's progress until all have the release. Returns their last states, and the
    /// error if the wait has ended before that.
    pub async fn wait(
        &self,
        mut servers: Vec<ServerFetch>,
        timeout: Duration,
    ) -> (Vec<ReleaseReceiver>, Option<CommandError>) {
        let (deadline, mut moved_at) = (Instant::now() + timeout, Instant::now());
        let (progress_bar, mut timer) =
            (self.context.console.progress_bar(), ProgressTimer::new(Instant::now()));
        let mut seconds_by_server = BTreeMap::new();
        let error = loop {
            let (verified, pending): (Vec<_>, Vec<_>) =
                servers.iter().partition(|it| it.state == FetchState::Verified);
            for ServerFetch { server, bytes_received, .. } in &verified {
                seconds_by_server.entry(server.clone()).or_insert_with(|| {
                    let seconds = self.started_at.elapsed().as_millis() as f64 / 1000.0;
                    let received = format_bytes(*bytes_received);
                    self.context.print_progress(|| {
                        format!("{server}: verified after {seconds:.1} s, {received} received")
                    });
                    seconds
                });
            }
            if pending.is_empty() {
                break None;
            }
            if pending.iter().any(|server| server.state == FetchState::Fetching) {
                moved_at = Instant::now();
            }
            let summary = summarize(&pending);
            if moved_at.elapsed() >= STUCK_TIMEOUT || Instant::now() >= deadline {
                let exit = if Instant::now() >= deadline { Exit::TimedOut } else { Exit::Paused };
                let message = format!(
                    "{} is not on all servers: {summary}. They keep trying; to wait again, repeat this command",
                    self.release.version
                );
                break Some(CommandError { exit, message });
            }
            if let Some(bar) = &progress_bar {
                bar.show(
                    verified.len() as u64,
                    servers.len() as u64,
                    &format!("servers; {summary}"),
                );
            } else if let Some(line) = timer.poll_line(Instant::now(), &summary) {
                self.context.print_progress(|| line);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            // The local daemon may be restarting.
            match self.servers().await {
                // Without a server to wait for, the loop would end as if all had the release.
                Ok(new_servers) if new_servers.is_empty() => {
                    break Some(CommandError::refused(format!(
                        "no server fetches {} any more, because its group has got another release or has lost its servers",
                        self.release.version
                    )));
                }
                Ok(new_servers) => servers = new_servers,
                Err(error) if moved_at.elapsed() + POLL_INTERVAL >= STUCK_TIMEOUT => {
                    break Some(error);
                }
                Err(_) => servers
                    .iter_mut()
                    .filter(|it| it.state == FetchState::Fetching)
                    .for_each(|it| it.state = FetchState::Silent),
            }
        };
        let with_time = |fetch: ServerFetch| ReleaseReceiver {
            seconds: seconds_by_server.get(&fetch.server).copied(),
            fetch,
        };
        (servers.into_iter().map(with_time).collect(), error)
    }
}

/// Describes servers that lack the release. Those in the same state are named together.
fn summarize(servers: &[&ServerFetch]) -> String {
    let mut names_by_state = BTreeMap::<String, Vec<&str>>::new();
    for server in servers {
        let state = match server.state {
            FetchState::Silent => "silent".to_owned(),
            FetchState::Waiting => "not begun".to_owned(),
            FetchState::Failed => {
                format!("failed ({})", server.error.as_deref().unwrap_or_default())
            }
            FetchState::Fetching | FetchState::Verified => format!("{} %", server.percent),
        };
        names_by_state.entry(state).or_default().push(&server.server);
    }
    Vec::from_iter(
        names_by_state.iter().map(|(state, names)| format!("{} {state}", list_names(names))),
    )
    .join("; ")
}
