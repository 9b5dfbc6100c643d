//! Sets up the daemon's log output: text, JSON, or native journald entries with a priority and
//! fields.

use std::fmt::{self, Write as _};
use std::io::{self, IsTerminal as _, Write, stderr};
use std::os::unix::net::UnixDatagram;

use baton_host::config::LogFormat;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields, MakeWriter};
use tracing_subscriber::registry::LookupSpan;

const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

/// Installs the global subscriber, with the filter from `RUST_LOG`.
pub fn start(format: LogFormat) {
    let default_filter = |_| EnvFilter::new("info,libp2p_swarm=warn,libp2p_tcp=warn");
    let builder = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::try_from_default_env().unwrap_or_else(default_filter));
    let builder = builder.with_ansi(stderr().is_terminal()).with_writer(stderr);
    match (format, JournalSocket::for_stderr()) {
        (LogFormat::Json, _) => builder.json().flatten_event(true).init(),
        (LogFormat::Auto, Some(journal)) => {
            builder.event_format(JournalFormatter).with_writer(journal).init()
        }
        (LogFormat::Auto | LogFormat::Text, _) => builder.init(),
    }
}

struct JournalSocket(UnixDatagram);

impl JournalSocket {
    /// Returns a socket to journald if standard error is connected to the journal. The device and
    /// inode are compared, because `JOURNAL_STREAM` may be inherited from a parent process.
    fn for_stderr() -> Option<Self> {
        let stream = rustix::fs::fstat(stderr()).ok()?;
        let is_journal =
            std::env::var("JOURNAL_STREAM").ok()? == format!("{}:{}", stream.st_dev, stream.st_ino);
        UnixDatagram::unbound().ok().filter(|_| is_journal).map(Self)
    }
}

impl<'a> MakeWriter<'a> for JournalSocket {
    type Writer = &'a Self;

    fn make_writer(&'a self) -> &'a Self {
        self
    }
}

impl Write for &JournalSocket {
    /// Sends one entry. If that fails, its lines go to the standard error.
    fn write(&mut self, entry: &[u8]) -> io::Result<usize> {
        self.0
            .send_to(entry, JOURNAL_SOCKET)
            .or_else(|_| stderr().write_all(entry).map(|()| entry.len()))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Formats events in journald's native protocol. The message repeats the fields, because
/// `journalctl` shows only the message by default.
struct JournalFormatter;

impl<S, N> FormatEvent<S, N> for JournalFormatter
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut entry: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut message = String::new();
        for span in context.event_scope().into_iter().flat_map(|scope| scope.from_root()) {
            let extensions = span.extensions();
            let fields =
                extensions.get::<FormattedFields<N>>().map(|it| it.as_str()).unwrap_or_default();
            write!(message, "{}{{{fields}}}: ", span.name())?;
        }
        context.format_fields(Writer::new(&mut message), event)?;
        // The numbers are syslog priorities.
        let priority = match *event.metadata().level() {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        };
        let mut fields = JournalFields(String::new());
        event.record(&mut fields);
        write!(
            entry,
            "SYSLOG_IDENTIFIER=baton\nPRIORITY={priority}\nMESSAGE={}\n{}",
            one_line(&message),
            fields.0
        )
    }
}

/// Collects the fields of an event as `BATON_NAME=value` lines.
struct JournalFields(String);

impl Visit for JournalFields {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() != "message" {
            let name = field.name().to_ascii_uppercase().replace('.', "_");
            let _ = writeln!(self.0, "BATON_{name}={}", one_line(value));
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

/// Replaces control characters, so that text from a peer cannot inject a journal field with a
/// newline.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}
