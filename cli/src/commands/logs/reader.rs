//! Lines of several servers, in the order of their times. A server that fails is named once, and holds up no other.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::time::{Duration, Instant};

use baton_api::client::ApiClient;
use baton_api::exit::CommandError;
use baton_api::output::{OutputLine, OutputPage, OutputQuery};
use baton_api::remote_request::RemoteOutputRequest;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_rollout::cluster::log_access::LogAccessPass;
use baton_service::output::{DEFAULT_LINES, LINES_MAX, label};
use futures::stream::{self, FuturesUnordered, StreamExt as _};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::json;

use crate::terminal::output::{Format, in_one_line, printable, tell_line};

/// Pause before a server is asked for new lines.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Time for which answers are collected, so that their lines can be sorted.
const SORTED_FOR: Duration = Duration::from_millis(250);

/// Pause between two looks for new servers.
const LISTED_EVERY: Duration = Duration::from_secs(5);

/// Servers whose last lines are read at once.
const SERVERS_AT_ONCE: usize = 32;

/// Line with its server.
pub type Line = (String, OutputLine);

/// Form of a line for people.
#[derive(Clone, Copy)]
pub enum Form {
    Bare,
    /// With its time, its server and its source.
    Named,
}

/// Reader of a group, or of one of its servers.
pub struct Reader {
    source: Source,
    only: Option<String>,
    query: OutputQuery,
    servers: BTreeMap<String, Server>,
    /// Servers outside of the group, which are read for its builds and for the errors of its balancers.
    helpers: BTreeSet<String>,
}

/// Way to the lines of a group.
#[derive(Clone)]
struct Source {
    client: ApiClient,
    group: GroupName,
    /// Pass that the key of a machine outside the mesh has signed for its server.
    pass: Option<LogAccessPass>,
}

impl Source {
    /// Reads a page in a task of its own. All calls from outside share one connection, which a call that nobody polls would hold.
    async fn page(&self, server: &str, query: OutputQuery) -> Result<OutputPage, CommandError> {
        let (Self { client, group, pass }, server) = (self.clone(), server.to_owned());
        let read = tokio::spawn(async move {
            match pass {
                Some(pass) => {
                    client
                        .output_from_outside(&group, &server, &RemoteOutputRequest { query, pass })
                        .await
                }
                None => client.output(&group, &server, &query).await,
            }
        });
        read.await.map_err(CommandError::error)?
    }
}

#[derive(Default)]
struct Server {
    /// Place up to which its lines were read; `None` before its first answer.
    last: Option<String>,
    /// Failure that the person was told last.
    failure: Option<String>,
}

impl Reader {
    pub fn new(
        client: ApiClient,
        group: GroupName,
        only: Option<String>,
        query: OutputQuery,
    ) -> Self {
        let source = Source { client, group, pass: None };
        Self { source, only, query, servers: BTreeMap::new(), helpers: BTreeSet::new() }
    }

    async fn names(&mut self) -> Result<Vec<String>, CommandError> {
        if let Some(only) = &self.only {
            return Ok(vec![only.clone()]);
        }
        let Source { client, group, pass } = &mut self.source;
        if let Some(server) = client.remote() {
            let sources = client.log_sources(group).await?;
            *pass = Some(LogAccessPass::sign(server.signer(), sources.reader, group));
            return Ok(sources.servers);
        }
        let nodes = client.nodes().await?.into_iter();
        let members = nodes.filter(|it| it.groups.iter().any(|name| name == group.as_str()));
        let mut names = Vec::from_iter(members.map(|it| it.name));
        let status = client.status().await?;
        let helpers = status
            .group(group)
            .into_iter()
            .flat_map(|group| group.watchers.iter().chain(&group.settings.builder));
        // Without a builder, a build runs where the commands do.
        self.helpers = helpers
            .chain(&status.node)
            .filter(|name| !names.is_empty() && !names.contains(name))
            .cloned()
            .collect_set();
        names.extend(self.helpers.clone());
        Ok(names)
    }

    /// Returns the last lines of each server.
    ///
    /// # Errors
    /// No server of the group has answered.
    pub async fn last_lines(&mut self) -> Result<Vec<Line>, CommandError> {
        let asked = Vec::from_iter(
            self.names().await?.into_iter().map(|name| self.ask(name, Duration::ZERO)),
        );
        let mut answers: Vec<_> = stream::iter(asked).buffered(SERVERS_AT_ONCE).collect().await;
        if answers.iter().all(|(name, page)| page.is_err() || self.helpers.contains(name)) {
            let none = CommandError::refused(format!(
                "there is no server in a group {}; to list the groups: baton group list",
                self.source.group
            ));
            return Err(answers.drain(..).find_map(|(_, page)| page.err()).unwrap_or(none));
        }
        for (name, page) in
            answers.iter().filter_map(|(name, page)| Some((name, page.as_ref().ok()?)))
        {
            if self.query.since.is_some() && page.lines.iter().any(|it| it.time_micros.is_none()) {
                tell_line(&format!(
                    "warning: {name} has no systemd, so its lines have no times, and --since leaves none out"
                ));
            } else if page.lines.len() == LINES_MAX as usize {
                tell_line(&format!("warning: these are only the last {LINES_MAX} lines of {name}"));
            }
        }
        Ok(self.take(answers))
    }

    /// Prints new lines until nobody reads them.
    pub async fn follow(&mut self, format: Format) {
        let mut asked = FuturesUnordered::from_iter(
            self.servers.keys().map(|name| self.ask(name.clone(), ASK_EVERY)),
        );
        let (mut names, mut listed) =
            (Vec::from_iter(self.servers.keys().cloned()), Instant::now());
        loop {
            let answers: Vec<_> = (&mut asked)
                .chain(stream::pending())
                .take_until(tokio::time::sleep(SORTED_FOR))
                .collect()
                .await;
            let pause = |page: &Result<OutputPage, CommandError>| {
                if page.as_ref().is_ok_and(|it| it.partial) { Duration::ZERO } else { ASK_EVERY }
            };
            let mut next =
                Vec::from_iter(answers.iter().map(|(name, page)| (name.clone(), pause(page))));
            let lines = self.take(answers);
            if !self.print(format, &lines) {
                return;
            }
            if listed.elapsed() >= LISTED_EVERY {
                (names, listed) = (self.names().await.unwrap_or(names), Instant::now());
                for name in names
                    .iter()
                    .filter(|it| !self.servers.contains_key(*it))
                    .cloned()
                    .collect::<Vec<_>>()
                {
                    self.servers.insert(name.clone(), Server::default());
                    next.push((name, Duration::ZERO));
                }
            }
            for (name, pause) in next {
                match names.contains(&name) {
                    true => asked.push(self.ask(name, pause)),
                    false => drop(self.servers.remove(&name)),
                }
            }
        }
    }

    /// Asks a server after a pause: for its last lines, or for those after the ones that it has sent.
    fn ask(
        &self,
        name: String,
        pause: Duration,
    ) -> impl Future<Output = (String, Result<OutputPage, CommandError>)> + use<> {
        let (source, query) = (self.source.clone(), self.query.clone());
        let after = self.servers.get(&name).and_then(|it| it.last.clone());
        async move {
            tokio::time::sleep(pause).await;
            let page = match after {
                Some(_) => {
                    source.page(&name, OutputQuery { after, lines: Some(LINES_MAX), ..query }).await
                }
                None => last_pages(&source, &name, query).await,
            };
            (name, page)
        }
    }

    fn take(&mut self, answers: Vec<(String, Result<OutputPage, CommandError>)>) -> Vec<Line> {
        let mut lines = Vec::new();
        for (name, page) in answers {
            let server = self.servers.entry(name.clone()).or_default();
            let before = std::mem::replace(
                &mut server.failure,
                page.as_ref().err().map(|it| it.message.clone()),
            );
            match page {
                Ok(page) => {
                    before.inspect(|_| tell_line(&format!("{name} answers again")));
                    server.last = Some(page.last);
                    lines.extend(page.lines.into_iter().map(|line| (name.clone(), line)));
                }
                Err(failed) if before != server.failure => {
                    tell_line(&format!("warning: no lines of {name}: {}", failed.message))
                }
                Err(_) => {}
            }
        }
        lines.sort_by_key(|(_, line)| line.time_micros);
        lines
    }

    /// Returns the lines of an entry. Each has the names, so that no service can pass for another server.
    pub fn texts(&self, (server, line): &Line, form: Form) -> Vec<String> {
        let width = self.servers.keys().map(String::len).max().unwrap_or_default();
        let time = time_of(line)
            .map(|it| it.to_zoned(TimeZone::system()).strftime("%b %d %T ").to_string());
        let start = match form {
            Form::Bare => in_one_line(&label(line)).into_owned(),
            Form::Named => format!(
                "{}{server:width$} {}: ",
                time.unwrap_or_default(),
                in_one_line(&line.source)
            ),
        };
        line.text
            .split('\n')
            .map(|text| format!("{start}{}", text.trim_end_matches('\r')))
            .collect()
    }

    /// Prints lines, as JSON each as an object of its own. Returns whether the output still has a reader.
    pub fn print(&self, format: Format, lines: &[Line]) -> bool {
        let texts = lines.iter().flat_map(|entry @ (server, line)| match format {
            Format::Text => self.texts(entry, Form::Named),
            Format::Json => vec![json!({"time": time_of(line).map(|it| it.to_string()), "server": server, "source": line.source, "text": line.text}).to_string()],
        });
        let mut output = std::io::stdout().lock();
        texts.into_iter().all(|text| writeln!(output, "{}", printable(&text)).is_ok())
    }
}

fn time_of(line: &OutputLine) -> Option<Timestamp> {
    Timestamp::from_microsecond(i64::try_from(line.time_micros?).ok()?).ok()
}

/// Reads pages backward until they have the lines of the query, and joins them.
async fn last_pages(
    source: &Source,
    server: &str,
    mut query: OutputQuery,
) -> Result<OutputPage, CommandError> {
    let wanted = query.lines.unwrap_or(DEFAULT_LINES) as usize;
    let mut all = source.page(server, query.clone()).await?;
    while all.partial && all.lines.len() < wanted && query.before.as_ref() != Some(&all.first) {
        (query.before, query.lines) =
            (Some(all.first), u32::try_from(wanted - all.lines.len()).ok());
        let older = source.page(server, query.clone()).await?;
        all = OutputPage { lines: [older.lines, all.lines].concat(), last: all.last, ..older };
    }
    Ok(OutputPage { partial: false, ..all })
}
