//! `baton events`: lists the events of the mesh, and follows them.

use std::io::Write as _;
use std::time::{Duration, Instant};

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::monitoring::{EventId, NumberedEvent};
use baton_api::request::EventsQuery;
use baton_api::view::{first_line, format_local_time};
use http_body_util::BodyExt as _;

use crate::options::global::GlobalOptions;
use crate::terminal::output::{OutputFormat, eprint_line, printable, single_line};

/// How long to keep reconnecting while the daemon is down, for example during an upgrade.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// Show the latest events: rollouts, maintenance, and servers that were lost.
///
/// With `-o json`, each line is one event. To run a script for each new one:
///
///   baton events --follow --new -o json | while read -r event; do ./handle "$event"; done
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Wait for further events, also across restarts of the daemon.
    #[arg(short, long)]
    follow: bool,
    /// Begin after the event with this id.
    #[arg(long, value_name = "ID", default_value_t = 0, hide_default_value = true)]
    after: u64,
    /// Leave out the events that have happened already.
    #[arg(long, requires = "follow", conflicts_with = "after")]
    new: bool,
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let mut last_event_id = EventId(arguments.after);
    let past_events = globals.client().events(&EventsQuery { after: Some(last_event_id) }).await?;
    if !arguments.follow {
        past_events.iter().all(|event| print(globals.output, event));
        return Ok(Exit::Done);
    }
    if let Some(event) = past_events.last().filter(|_| arguments.new) {
        last_event_id = event.id;
    }
    let mut connected_at = Instant::now();
    loop {
        match follow(globals, &mut last_event_id).await {
            Ok(StreamEnd::OutputClosed) => return Ok(Exit::Done),
            Ok(StreamEnd::DaemonGone) => connected_at = Instant::now(),
            Err(failed) if connected_at.elapsed() > RECONNECT_TIMEOUT => return Err(failed),
            Err(_) => {}
        }
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

enum StreamEnd {
    OutputClosed,
    DaemonGone,
}

/// Prints the daemon's server-sent events until the stream ends, and advances `last_event_id` with
/// each.
async fn follow(
    globals: &GlobalOptions,
    last_event_id: &mut EventId,
) -> Result<StreamEnd, CommandError> {
    let mut body =
        globals.client().event_stream(&EventsQuery { after: Some(*last_event_id) }).await?;
    let mut buffer = Vec::new();
    while let Some(Ok(frame)) = body.frame().await {
        buffer.extend(frame.into_data().unwrap_or_default());
        while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let line: Vec<_> = buffer.drain(..=end).collect();
            if line.starts_with(b"event: gap") {
                eprint_line(&format!(
                    "warning: {} no longer has some of the events",
                    globals.server_name()
                ));
            }
            let data = line.strip_prefix(b"data:").unwrap_or_default();
            let Ok(event) = serde_json::from_slice::<NumberedEvent>(data) else { continue };
            *last_event_id = event.id;
            if !print(globals.output, &event) {
                return Ok(StreamEnd::OutputClosed);
            }
        }
    }
    Ok(StreamEnd::DaemonGone)
}

/// Prints an event. Returns `false` if standard output is closed.
fn print(format: OutputFormat, numbered_event: &NumberedEvent) -> bool {
    let line = match format {
        OutputFormat::Json => serde_json::to_string(numbered_event).unwrap_or_default(),
        OutputFormat::Text => {
            let detail =
                numbered_event.event.detail.as_deref().map(|it| format!(": {}", first_line(it)));
            let (time, summary) = (
                format_local_time(numbered_event.event.at.0),
                single_line(&numbered_event.event.summary),
            );
            format!("{time}  {summary}{}", detail.unwrap_or_default())
        }
    };
    writeln!(std::io::stdout(), "{}", printable(&line)).is_ok()
}
