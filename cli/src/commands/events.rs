//! `baton events`: lists the events of the mesh, and follows them.

use std::io::Write as _;
use std::time::{Duration, Instant};

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::monitoring::{EventId, NumberedEvent};
use baton_api::request::EventsQuery;
use baton_api::view::{first_line, format_local_time};
use http_body_util::BodyExt as _;

use crate::options::shared::Shared;
use crate::terminal::output::{Format, in_one_line, printable, tell_line};

/// How long the daemon may be away, as during its upgrade.
const AWAY_FOR: Duration = Duration::from_secs(60);

/// Pause before the stream is resumed.
const RESUME_AFTER: Duration = Duration::from_secs(1);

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

pub async fn run(shared: &Shared, arguments: Arguments) -> CommandResult {
    let mut last = EventId(arguments.after);
    let past = shared.client().events(&EventsQuery { after: Some(last) }).await?;
    if !arguments.follow {
        past.iter().all(|event| print(shared.output, event));
        return Ok(Exit::Done);
    }
    if let Some(event) = past.last().filter(|_| arguments.new) {
        last = event.id;
    }
    let mut connected_at = Instant::now();
    loop {
        match follow(shared, &mut last).await {
            Ok(End::OutputClosed) => return Ok(Exit::Done),
            Ok(End::DaemonGone) => connected_at = Instant::now(),
            Err(failed) if connected_at.elapsed() > AWAY_FOR => return Err(failed),
            Err(_) => {}
        }
        tokio::time::sleep(RESUME_AFTER).await;
    }
}

/// End of a stream.
enum End {
    OutputClosed,
    DaemonGone,
}

async fn follow(shared: &Shared, last: &mut EventId) -> Result<End, CommandError> {
    let mut body = shared.client().event_stream(&EventsQuery { after: Some(*last) }).await?;
    let mut unread = Vec::new();
    while let Some(Ok(frame)) = body.frame().await {
        unread.extend(frame.into_data().unwrap_or_default());
        while let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
            let line: Vec<_> = unread.drain(..=end).collect();
            if line.starts_with(b"event: gap") {
                tell_line("warning: this server no longer has some of the events");
            }
            let data = line.strip_prefix(b"data:").unwrap_or_default();
            let Ok(event) = serde_json::from_slice::<NumberedEvent>(data) else { continue };
            *last = event.id;
            if !print(shared.output, &event) {
                return Ok(End::OutputClosed);
            }
        }
    }
    Ok(End::DaemonGone)
}

/// Prints an event, and returns whether anybody still reads.
fn print(format: Format, it: &NumberedEvent) -> bool {
    let line = match format {
        Format::Json => serde_json::to_string(it).unwrap_or_default(),
        Format::Text => {
            let detail = it.event.detail.as_deref().map(|it| format!(": {}", first_line(it)));
            let (time, summary) =
                (format_local_time(it.event.at.0), in_one_line(&it.event.summary));
            format!("{time}  {summary}{}", detail.unwrap_or_default())
        }
    };
    writeln!(std::io::stdout(), "{}", printable(&line)).is_ok()
}
