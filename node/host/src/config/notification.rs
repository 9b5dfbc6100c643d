//! The tables `[notifications.NAME]` of the config file: where this node sends notifications, and
//! for which events.

use std::collections::BTreeSet;
use std::path::PathBuf;

use baton_base::collect::CollectTree as _;
use baton_base::text::nearest;
use baton_operations::events::event::EventKind;
use serde::Deserialize;

use super::values;

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "RawNotificationConfig")]
pub struct NotificationConfig {
    pub channel: NotificationChannel,
    pub events: BTreeSet<EventKind>,
}

/// How a notification is delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotificationChannel {
    /// POST request with JSON.
    Webhook {
        /// The URL, which is often a secret.
        address: String,
        format: WebhookFormat,
        /// Extra request headers.
        headers: Vec<String>,
    },
    Email(EmailConfig),
    /// An executable and its arguments.
    Command(Vec<String>),
}

/// Format of a webhook's JSON body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebhookFormat {
    /// The event, as in the API.
    Event,
    /// Message for an incoming webhook of Slack.
    Slack,
    /// Adaptive Card for a workflow of Microsoft Teams.
    Teams,
}

/// Settings for sending notifications by email.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmailConfig {
    pub to: Vec<String>,
    pub from: String,
    /// Address of the mail server: `smtp://HOST:PORT` or `smtps://HOST`.
    pub server: String,
    /// The SMTP user name, and the file that holds the password.
    pub login: Option<(String, PathBuf)>,
}

impl NotificationChannel {
    /// Returns a string that is equal on all servers whose notifications reach the same recipients.
    pub fn identity(&self) -> String {
        match self {
            Self::Webhook { address, .. } => address.clone(),
            Self::Email(email) => email.to.join(","),
            Self::Command(args) => args.join(" "),
        }
    }
}

/// The keys of `[notifications.NAME]` as written, before validation.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table such as [notifications.chat]")]
struct RawNotificationConfig {
    #[serde(deserialize_with = "values::webhook")]
    webhook: Option<String>,
    #[serde(deserialize_with = "values::webhook")]
    slack: Option<String>,
    #[serde(deserialize_with = "values::webhook")]
    teams: Option<String>,
    #[serde(deserialize_with = "values::headers")]
    headers: Vec<String>,
    #[serde(deserialize_with = "values::recipients")]
    email: Vec<String>,
    #[serde(deserialize_with = "values::sender")]
    from: Option<String>,
    #[serde(deserialize_with = "values::mail_server")]
    smtp: Option<String>,
    user: Option<String>,
    #[serde(deserialize_with = "values::file_path")]
    password_file: Option<PathBuf>,
    #[serde(deserialize_with = "values::command")]
    command: Vec<String>,
    #[serde(deserialize_with = "values::events")]
    events: Option<Vec<Vec<EventKind>>>,
}

/// The default mail server.
const LOCAL_SMTP: &str = "smtp://localhost:25";

impl TryFrom<RawNotificationConfig> for NotificationConfig {
    type Error = &'static str;

    /// Validates the keys and applies the defaults. Fails if keys are missing or contradict each
    /// other.
    fn try_from(raw: RawNotificationConfig) -> Result<Self, Self::Error> {
        let RawNotificationConfig {
            headers, email, from, smtp, user, password_file, command, ..
        } = raw;
        let addresses = [
            (WebhookFormat::Event, raw.webhook),
            (WebhookFormat::Slack, raw.slack),
            (WebhookFormat::Teams, raw.teams),
        ];
        let webhooks = Vec::from_iter(
            addresses.into_iter().filter_map(|(format, address)| Some((format, address?))),
        );
        if email.is_empty() && (from.is_some() || smtp.is_some() || user.is_some()) {
            return Err("from, smtp and user need email");
        }
        if user.is_some() != password_file.is_some() {
            return Err("user and password_file need each other");
        }
        if webhooks.is_empty() && !headers.is_empty() {
            return Err("headers need a webhook");
        }
        let channel = match (webhooks.as_slice(), email.is_empty(), command.is_empty()) {
            ([(format, address)], true, true) => {
                NotificationChannel::Webhook { address: address.clone(), format: *format, headers }
            }
            ([], false, true) => NotificationChannel::Email(EmailConfig {
                to: email,
                from: from.ok_or("email also needs from, the address of the sender")?,
                server: smtp.unwrap_or_else(|| LOCAL_SMTP.to_owned()),
                login: user.zip(password_file),
            }),
            ([], true, false) => NotificationChannel::Command(command),
            _ => return Err("a destination has one of webhook, slack, teams, email and command"),
        };
        let default_events =
            || EventKind::ALL.into_iter().filter(|kind| kind.notifies_by_default()).collect_set();
        let events = raw
            .events
            .map_or_else(default_events, |kinds| kinds.into_iter().flatten().collect_set());
        Ok(Self { channel, events })
    }
}

/// Parses the name of an event kind, or one of the shorthands `trouble` and `all`.
pub(super) fn parse_event_kinds(text: &str) -> Result<Vec<EventKind>, String> {
    let is_selected = |kind: &EventKind| {
        text == "all" || (text == "trouble" && kind.needs_attention()) || kind.to_string() == text
    };
    let kinds: Vec<_> = EventKind::ALL.into_iter().filter(is_selected).collect();
    if !kinds.is_empty() {
        return Ok(kinds);
    }
    let names = EventKind::ALL.map(|kind| kind.to_string());
    let known_names: Vec<_> =
        ["all", "trouble"].into_iter().chain(names.iter().map(String::as_str)).collect();
    let suggestion =
        nearest(text, &known_names).map_or_else(|| known_names.join(", "), str::to_owned);
    Err(format!("\"{text}\" is no kind of event: write {suggestion}"))
}

/// Parses the address of a webhook. The error does not repeat the text, which may be a secret.
pub(super) fn parse_webhook(text: &str) -> Result<String, String> {
    let is_valid =
        ["http://", "https://"].iter().any(|it| text.starts_with(it)) && is_one_word(text);
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| "write an address such as https://HOST/PATH".to_owned())
}

pub(super) fn parse_header(text: &str) -> Result<String, String> {
    let is_valid = text.contains(": ") && !text.contains(char::is_control);
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| "write each header as \"Name: value\"".to_owned())
}

pub(super) fn parse_mail_server(text: &str) -> Result<String, String> {
    let is_valid =
        ["smtp://", "smtps://"].iter().any(|it| text.starts_with(it)) && is_one_word(text);
    let reason =
        || format!("\"{text}\" is not a mail server: write smtp://HOST:PORT or smtps://HOST");
    is_valid.then(|| text.to_owned()).ok_or_else(reason)
}

pub(super) fn parse_email_address(text: &str) -> Result<String, String> {
    let is_valid = text.contains('@') && text.is_ascii() && is_one_word(text);
    let reason = || format!("\"{text}\" is not an e-mail address: write NAME@DOMAIN");
    is_valid.then(|| text.to_owned()).ok_or_else(reason)
}

fn is_one_word(text: &str) -> bool {
    !text.contains(|c: char| c.is_whitespace() || c.is_control())
}
