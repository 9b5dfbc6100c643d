//! `baton logs`: shows or follows the log of a group's service, from one server or from all of
//! them.

mod reader;
mod since;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::output::OutputQuery;
use baton_api::request::LogTailQuery;
use baton_base::id::GroupName;
use baton_host::site::SiteKind;
use baton_service::adopted::changes::local_config;
use baton_service::logs::read_only_hint;
use baton_service::output::{self, DEFAULT_LINES, LINES_MAX};
use baton_source::definition;
use reader::{LineFormat, LogReader};

use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::options::root_calls::root_calls;
use crate::ssh::{SshSession, parse_destination};
use crate::terminal::output::{OutputFormat, eprint_line, show};

const HINT_INPUT_BYTES_MAX: usize = 256 * 1024;

/// Show or follow the lines that a service writes.
///
/// Shows all servers of the group, with both slots, the workers, tasks, jobs and builds. On a server, without -f, --since and --grep, shows only that server.
/// Other servers answer if this one has a key that may manage the group. With --remote, the key needs --logs.
///
///   baton logs -f
///
///   baton logs --since 10m --grep 'error|timeout' --server web2
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    group: GroupOption,
    /// Go on with new lines, until Ctrl-C.
    #[arg(short, long)]
    follow: bool,
    /// Number of lines to show from each server [default: 50, or 10000 with --since].
    #[arg(short = 'n', long)]
    lines: Option<u32>,
    /// Show no line before this time: 10m, 2h, 14:30, or '2026-03-01 14:30'.
    #[arg(long, value_name = "TIME", value_parser = since::parse)]
    since: Option<u64>,
    /// Show only lines that contain this regular expression. Without a capital letter, it ignores case.
    #[arg(long, value_name = "PATTERN")]
    grep: Option<String>,
    /// Show only this server. A name that the mesh does not have, or one with a user, is reached over ssh with your own keys.
    #[arg(long = "server", value_name = "[USER@]SERVER", value_parser = parse_destination)]
    on: Option<String>,
}

impl Arguments {
    /// Returns whether `--server` was given. If so, the command needs no local daemon, because it
    /// can reach that server over ssh.
    pub fn has_server_option(&self) -> bool {
        self.on.is_some()
    }

    /// Returns whether only the last lines are requested, without `--follow`, `--since` or
    /// `--grep`. A single server's lines are then printed without a time or a server name.
    fn is_plain_tail(&self) -> bool {
        !self.follow && self.since.is_none() && self.grep.is_none()
    }

    fn query(&self) -> OutputQuery {
        let lines =
            self.lines.unwrap_or(if self.since.is_some() { LINES_MAX } else { DEFAULT_LINES });
        OutputQuery {
            lines: Some(lines.min(LINES_MAX)),
            since: self.since,
            grep: self.grep.clone(),
            ..Default::default()
        }
    }
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    output::validate(&arguments.query()).map_err(CommandError::refused)?;
    let login = match (&arguments.on, &globals.laptop) {
        (Some(host), Some(laptop))
            if host.contains('@') || !is_connected(globals, host).await? =>
        {
            Some(SshSession::open(laptop.login_for(host))?)
        }
        (Some(host), None) if !is_readable_through_mesh(globals, host, &arguments).await => {
            Some(SshSession::connect_unattended(host.as_str())?)
        }
        _ => None,
    };
    let globals = &login.as_ref().map_or_else(|| globals.connect(), |it| Ok(globals.on(it)))?;
    globals.until_lost(print(globals, &arguments, login.is_some())).await
}

/// `is_direct` means that the API is that of the server which `--server` names.
async fn print(globals: &GlobalOptions, arguments: &Arguments, is_direct: bool) -> CommandResult {
    let client = globals.client();
    let group = arguments.group.clone().resolve_deployed(&client).await?;
    // A server needs no key for its own lines.
    let is_on_server = globals.server.is_none() && globals.remote_client.is_none();
    if arguments.is_plain_tail() && (is_direct || (is_on_server && arguments.on.is_none())) {
        let lines = client.logs(&group, &LogTailQuery { lines: arguments.query().lines }).await?;
        return show_plain(
            globals,
            group,
            &lines,
            arguments.on.as_deref().unwrap_or("this server"),
        )
        .await;
    }
    let server = if is_direct { client.status().await?.node } else { arguments.on.clone() };
    let mut reader = LogReader::new(client, group.clone(), server.clone(), arguments.query());
    let lines = reader.last_lines().await?;
    if arguments.is_plain_tail() {
        let line_format = if server.is_some() { LineFormat::Bare } else { LineFormat::Prefixed };
        let lines =
            Vec::from_iter(lines.iter().flat_map(|it| reader.format_entry(it, line_format)));
        return show_plain(globals, group, &lines, server.as_deref().unwrap_or("its servers"))
            .await;
    }
    if lines.is_empty() && !arguments.follow {
        eprint_line(&format!("the service of {group} has written no such line"));
    }
    if reader.print(globals.output, &lines) && arguments.follow {
        reader.follow(globals.output).await;
    }
    Ok(Exit::Done)
}

/// Returns whether `host` is a member that the laptop's first server hears.
async fn is_connected(globals: &GlobalOptions, host: &str) -> Result<bool, CommandError> {
    Ok(globals.connect()?.client().nodes().await?.iter().any(|it| it.name == host && it.connected))
}

/// Returns whether the log of `host` can be read through the mesh. If `host` is a member and that
/// fails, prints the reason.
async fn is_readable_through_mesh(
    globals: &GlobalOptions,
    host: &str,
    arguments: &Arguments,
) -> bool {
    let client = globals.client();
    if !client.nodes().await.is_ok_and(|nodes| nodes.iter().any(|it| it.name == host)) {
        return false;
    }
    // If the group cannot be resolved, skip ssh: the caller resolves it again and reports the
    // error.
    let Ok(group) = arguments.group.clone().resolve_deployed(&client).await else { return true };
    let response =
        client.output(&group, &host, &OutputQuery { lines: Some(0), ..Default::default() }).await;
    response
        .inspect_err(|error| eprint_line(&format!("trying ssh, because {}", error.message)))
        .is_ok()
}

async fn show_plain(
    globals: &GlobalOptions,
    group: GroupName,
    lines: &[String],
    location: &str,
) -> CommandResult {
    show(globals.output, &lines, |lines| match lines.is_empty() {
        true => format!("the service of {group} has written nothing on {location}"),
        false => lines.join("\n"),
    });
    if globals.output == OutputFormat::Text {
        // The error that a hint explains is among the last lines.
        let last_lines = lines.iter().rev().take(DEFAULT_LINES as usize).map(String::as_str);
        let text =
            baton_base::text::shorten(&Vec::from_iter(last_lines).join("\n"), HINT_INPUT_BYTES_MAX);
        log_hint(globals, group, text).await?.iter().for_each(|it| eprint_line(it));
    }
    Ok(Exit::Done)
}

root_calls! {
    fn log_hint(globals, group: GroupName, text: String) -> Option<String> {
        Ok(troubleshooting_hint(globals, &group, &text))
    }
}

/// Returns a hint on where else to find the errors, or on how to fix an error in `log_text`.
fn troubleshooting_hint(
    globals: &GlobalOptions,
    group: &GroupName,
    log_text: &str,
) -> Option<String> {
    let settings = local_config(&globals.data_dir).and_then(|mut it| it.groups.remove(group));
    let hint = read_only_hint(log_text, group, settings.as_ref());
    match definition::current_spec(&globals.data_dir, group) {
        _ if settings.is_some_and(|it| it.site == Some(SiteKind::Php)) => hint,
        Some(spec) if spec.is_files_only && !spec.workers.is_empty() => hint.or(Some(
            "The release has [files], so only its workers write here. The errors of its pages are in the log of the program that reads the \
             files, such as /var/log/nginx/error.log or /var/log/apache2/error.log".to_owned(),
        )),
        Some(spec) if spec.is_files_only => Some(
            "The release has [files], so no process writes here. Its errors are in the log of the program that reads the files, such as \
             /var/log/nginx/error.log or /var/log/apache2/error.log".to_owned(),
        ),
        Some(spec) if spec.container.is_some() => None,
        _ => hint,
    }
}
