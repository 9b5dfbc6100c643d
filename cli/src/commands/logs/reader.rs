//! Reads the logs of several servers, and merges them by time. A failing server is reported once,
//! and does not delay the others.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::time::{Duration, Instant};

use baton_api::client::ApiClient;
use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::output::{OutputLine, OutputPage, OutputQuery};
use baton_api::remote_request::RemoteOutputRequest;
use baton_api::shell::suggest;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_rollout::group::log_access::LogAccessPass;
use baton_service::output::{DEFAULT_LINES, LINES_MAX, label};
use futures::stream::{self, FuturesUnordered, StreamExt as _};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::json;

use crate::terminal::output::{OutputFormat, eprint_line, printable, single_line};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Responses are collected for this long, so that their lines can be sorted together.
const SORT_WINDOW: Duration = Duration::from_millis(250);

const SERVER_REFRESH_INTERVAL: Duration = Duration::from_secs(5);

const CONCURRENT_READS_MAX: usize = 32;

/// A log line, with the name of its server.
pub type ServerLogLine = (String, OutputLine);

#[derive(Clone, Copy)]
pub enum LineFormat {
    /// Without the time and the server.
    Bare,
    /// Prefixed with the time, the server and the source.
    Prefixed,
}

/// Reads the log of a group, or of one of its servers.
pub struct LogReader {
    source: LogSource,
    only_server: Option<String>,
    query: OutputQuery,
    cursors: BTreeMap<String, ServerCursor>,
    /// Servers outside the group that are also read, for the output of its builds and the errors of
    /// its balancers.
    auxiliary_servers: BTreeSet<String>,
}

/// Fetches pages of a group's log through the API.
#[derive(Clone)]
struct LogSource {
    client: ApiClient,
    group: GroupName,
    /// With `--remote`: the pass, signed with the client's key, that lets the contacted server read
    /// the logs.
    pass: Option<LogAccessPass>,
}

impl LogSource {
    /// Fetches a page in a separate task. With `--remote`, all requests share one connection, which
    /// a future that is not being polled would block.
    async fn fetch_page(
        &self,
        server: &str,
        query: OutputQuery,
    ) -> Result<OutputPage, CommandError> {
        let (Self { client, group, pass }, server) = (self.clone(), server.to_owned());
        let task = tokio::spawn(async move {
            match pass {
                Some(pass) => {
                    client
                        .output_from_outside(&group, &server, &RemoteOutputRequest { query, pass })
                        .await
                }
                None => client.output(&group, &server, &query).await,
            }
        });
        task.await.map_err(CommandError::error)?
    }
}

#[derive(Default)]
struct ServerCursor {
    /// Position after the last line that was read. `None` until the first response.
    position: Option<String>,
    /// The error that was last reported for this server.
    last_error: Option<String>,
}

impl LogReader {
    pub fn new(
        client: ApiClient,
        group: GroupName,
        server_filter: Option<String>,
        query: OutputQuery,
    ) -> Self {
        let source = LogSource { client, group, pass: None };
        Self {
            source,
            only_server: server_filter,
            query,
            cursors: BTreeMap::new(),
            auxiliary_servers: BTreeSet::new(),
        }
    }

    /// Returns the servers whose logs are read. Also refreshes `auxiliary_servers`, or with
    /// `--remote` the pass.
    async fn list_servers(&mut self) -> Result<Vec<String>, CommandError> {
        if let Some(server) = &self.only_server {
            return Ok(vec![server.clone()]);
        }
        let LogSource { client, group, pass } = &mut self.source;
        if let Some(remote) = client.remote() {
            let sources = client.log_sources(group).await?;
            *pass = Some(LogAccessPass::sign(remote.signer(), sources.reader, group));
            return Ok(sources.servers);
        }
        let nodes = client.nodes().await?.into_iter();
        let members = nodes.filter(|node| node.groups.iter().any(|name| name == group.as_str()));
        let mut names = Vec::from_iter(members.map(|it| it.name));
        let status = client.status().await?;
        let auxiliary_candidates = status
            .group(group)
            .into_iter()
            .flat_map(|group| group.watchers.iter().chain(&group.settings.builder));
        // Without a builder, builds run on the server that runs the commands, so include this
        // server.
        self.auxiliary_servers = auxiliary_candidates
            .chain(&status.node)
            .filter(|name| !names.is_empty() && !names.contains(name))
            .cloned()
            .collect_set();
        names.extend(self.auxiliary_servers.clone());
        Ok(names)
    }

    /// Returns the last lines of each server.
    ///
    /// # Errors
    /// No server of the group has answered.
    pub async fn last_lines(&mut self) -> Result<Vec<ServerLogLine>, CommandError> {
        let requests = Vec::from_iter(
            self.list_servers()
                .await?
                .into_iter()
                .map(|name| self.request_lines(name, Duration::ZERO)),
        );
        let mut responses: Vec<_> =
            stream::iter(requests).buffered(CONCURRENT_READS_MAX).collect().await;
        if responses
            .iter()
            .all(|(name, page)| page.is_err() || self.auxiliary_servers.contains(name))
        {
            let no_servers_error = CommandError::refused(format!(
                "there is no server in a group {}; to list the groups: {}",
                self.source.group,
                suggest(Fix::list_groups())
            ));
            return Err(responses
                .drain(..)
                .find_map(|(_, page)| page.err())
                .unwrap_or(no_servers_error));
        }
        for (name, page) in
            responses.iter().filter_map(|(name, page)| Some((name, page.as_ref().ok()?)))
        {
            if self.query.since.is_some() && page.lines.iter().any(|it| it.time_micros.is_none()) {
                eprint_line(&format!(
                    "warning: {name} has no systemd, so its lines have no times, and --since leaves none out"
                ));
            } else if page.lines.len() == LINES_MAX as usize {
                eprint_line(&format!(
                    "warning: these are only the last {LINES_MAX} lines of {name}"
                ));
            }
        }
        Ok(self.merge_responses(responses))
    }

    /// Prints new lines until standard output is closed.
    pub async fn follow(&mut self, format: OutputFormat) {
        let mut requests = FuturesUnordered::from_iter(
            self.cursors.keys().map(|name| self.request_lines(name.clone(), POLL_INTERVAL)),
        );
        let (mut server_names, mut listed_at) =
            (Vec::from_iter(self.cursors.keys().cloned()), Instant::now());
        loop {
            let responses: Vec<_> = (&mut requests)
                .chain(stream::pending())
                .take_until(tokio::time::sleep(SORT_WINDOW))
                .collect()
                .await;
            // A partial page has more lines waiting, so fetch those at once.
            let delay_after = |page: &Result<OutputPage, CommandError>| {
                if page.as_ref().is_ok_and(|it| it.partial) {
                    Duration::ZERO
                } else {
                    POLL_INTERVAL
                }
            };
            let mut next_requests = Vec::from_iter(
                responses.iter().map(|(name, page)| (name.clone(), delay_after(page))),
            );
            let lines = self.merge_responses(responses);
            if !self.print(format, &lines) {
                return;
            }
            if listed_at.elapsed() >= SERVER_REFRESH_INTERVAL {
                (server_names, listed_at) =
                    (self.list_servers().await.unwrap_or(server_names), Instant::now());
                for name in server_names
                    .iter()
                    .filter(|it| !self.cursors.contains_key(*it))
                    .cloned()
                    .collect::<Vec<_>>()
                {
                    self.cursors.insert(name.clone(), ServerCursor::default());
                    next_requests.push((name, Duration::ZERO));
                }
            }
            for (name, pause) in next_requests {
                match server_names.contains(&name) {
                    true => requests.push(self.request_lines(name, pause)),
                    false => drop(self.cursors.remove(&name)),
                }
            }
        }
    }

    /// After `pause`, requests a server's new lines, or its last lines on the first request.
    fn request_lines(
        &self,
        name: String,
        pause: Duration,
    ) -> impl Future<Output = (String, Result<OutputPage, CommandError>)> + use<> {
        let (source, query) = (self.source.clone(), self.query.clone());
        let position = self.cursors.get(&name).and_then(|it| it.position.clone());
        async move {
            tokio::time::sleep(pause).await;
            let page = match position {
                Some(_) => {
                    source
                        .fetch_page(
                            &name,
                            OutputQuery { after: position, lines: Some(LINES_MAX), ..query },
                        )
                        .await
                }
                None => fetch_tail(&source, &name, query).await,
            };
            (name, page)
        }
    }

    /// Advances the cursors, reports servers that fail or recover, and returns the lines sorted by
    /// time.
    fn merge_responses(
        &mut self,
        responses: Vec<(String, Result<OutputPage, CommandError>)>,
    ) -> Vec<ServerLogLine> {
        let mut lines = Vec::new();
        for (name, page) in responses {
            let cursor = self.cursors.entry(name.clone()).or_default();
            let previous_error = std::mem::replace(
                &mut cursor.last_error,
                page.as_ref().err().map(|it| it.message.clone()),
            );
            match page {
                Ok(page) => {
                    previous_error.inspect(|_| eprint_line(&format!("{name} answers again")));
                    cursor.position = Some(page.last);
                    lines.extend(page.lines.into_iter().map(|line| (name.clone(), line)));
                }
                Err(failed) if previous_error != cursor.last_error => {
                    eprint_line(&format!("warning: no lines of {name}: {}", failed.message))
                }
                Err(_) => {}
            }
        }
        lines.sort_by_key(|(_, line)| line.time_micros);
        lines
    }

    /// Formats a log entry, which may have several lines. Each line gets the prefix, so that a
    /// service cannot fake a line of another server.
    pub fn format_entry(
        &self,
        (server, line): &ServerLogLine,
        line_format: LineFormat,
    ) -> Vec<String> {
        let width = self.cursors.keys().map(String::len).max().unwrap_or_default();
        let time = time_of(line).map(|timestamp| {
            timestamp.to_zoned_datetime(TimeZone::system()).strftime("%b %d %T ").to_string()
        });
        let prefix = match line_format {
            LineFormat::Bare => single_line(&label(line)).into_owned(),
            LineFormat::Prefixed => format!(
                "{}{server:width$} {}: ",
                time.unwrap_or_default(),
                single_line(&line.source)
            ),
        };
        line.text
            .split('\n')
            .map(|text| format!("{prefix}{}", text.trim_end_matches('\r')))
            .collect()
    }

    /// Prints the lines, in JSON as one object each. Returns `false` if standard output is closed.
    pub fn print(&self, format: OutputFormat, lines: &[ServerLogLine]) -> bool {
        let texts = lines.iter().flat_map(|entry @ (server, line)| match format {
            OutputFormat::Text => self.format_entry(entry, LineFormat::Prefixed),
            OutputFormat::Json => vec![json!({"time": time_of(line).map(|it| it.to_string()), "server": server, "source": line.source, "text": line.text}).to_string()],
        });
        let mut output = std::io::stdout().lock();
        texts.into_iter().all(|text| writeln!(output, "{}", printable(&text)).is_ok())
    }
}

fn time_of(line: &OutputLine) -> Option<Timestamp> {
    Timestamp::from_microsecond(i64::try_from(line.time_micros?).ok()?).ok()
}

/// Reads pages backward until they contain as many lines as the query asks for, and joins them.
async fn fetch_tail(
    source: &LogSource,
    server: &str,
    mut query: OutputQuery,
) -> Result<OutputPage, CommandError> {
    let limit = query.lines.unwrap_or(DEFAULT_LINES) as usize;
    let mut joined_page = source.fetch_page(server, query.clone()).await?;
    // Also stop if a page brings no progress.
    while joined_page.partial
        && joined_page.lines.len() < limit
        && query.before.as_ref() != Some(&joined_page.first)
    {
        (query.before, query.lines) =
            (Some(joined_page.first), u32::try_from(limit - joined_page.lines.len()).ok());
        let older_page = source.fetch_page(server, query.clone()).await?;
        joined_page = OutputPage {
            lines: [older_page.lines, joined_page.lines].concat(),
            last: joined_page.last,
            ..older_page
        };
    }
    Ok(OutputPage { partial: false, ..joined_page })
}
