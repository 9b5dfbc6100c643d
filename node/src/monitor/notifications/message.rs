//! Formats an event for each kind of destination. Parts of the text come from services, so every
//! format escapes them.

use std::time::{Duration, UNIX_EPOCH};

use baton_operations::events::event::MonitorEvent;
use lettre::message::header::{HeaderName, HeaderValue};
use lettre::message::{Mailbox, SinglePart};
use lettre::{Address, Message};
use serde::Serialize;
use serde_json::{Value, json};

use baton_host::config::{EmailConfig, WebhookFormat};

/// An event, and where it comes from.
#[derive(Debug, Serialize)]
pub(super) struct NotificationMessage<'a> {
    pub(super) mesh: String,
    /// Server that sends the message.
    pub(super) sender: String,
    #[serde(flatten)]
    pub(super) event: &'a MonitorEvent,
}

impl NotificationMessage<'_> {
    /// Returns the message in one line.
    pub(super) fn title(&self) -> String {
        format!("[{}] {}", self.mesh, self.event.summary).replace(char::is_control, " ")
    }

    pub(super) fn json(&self, format: WebhookFormat) -> Value {
        match format {
            WebhookFormat::Event => json!(self),
            WebhookFormat::Slack => self.for_slack(),
            WebhookFormat::Teams => self.for_teams(),
        }
    }

    fn for_slack(&self) -> Value {
        // Otherwise the output of a service could alert a whole channel, or break out of its code
        // block.
        let escape = |text: &str| {
            text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('`', "'")
        };
        let warning_icon = if self.event.kind.needs_attention() { ":warning: " } else { "" };
        let detail = self.event.detail.as_ref().map(|it| format!("\n```\n{}\n```", escape(it)));
        json!({"text": format!("{warning_icon}{}{}", escape(&self.title()), detail.unwrap_or_default())})
    }

    fn for_teams(&self) -> Value {
        // Unlike a TextBlock, a TextRun is not read as Markdown.
        let block = |text: &str, color: &str, weight: &str| {
            let run = json!({"type": "TextRun", "text": text, "color": color, "weight": weight});
            json!({"type": "RichTextBlock", "inlines": [run]})
        };
        let color = if self.event.kind.needs_attention() { "attention" } else { "default" };
        let lines = self.event.detail.iter().flat_map(|detail| detail.lines());
        let mut body = vec![block(&self.title(), color, "bolder")];
        body.extend(lines.map(|line| block(line, "default", "default")));
        let card = json!({"type": "AdaptiveCard", "version": "1.2", "body": body});
        let attachment =
            json!({"contentType": "application/vnd.microsoft.card.adaptive", "content": card});
        json!({"type": "message", "attachments": [attachment]})
    }

    pub(super) fn email(
        &self,
        config: &EmailConfig,
    ) -> Result<Message, Box<dyn std::error::Error + Send + Sync>> {
        let from: Address = config.from.trim_matches(['<', '>']).parse()?;
        let id = blake3::hash(format!("{}/{}", self.mesh, self.event.key).as_bytes()).to_hex();
        let automatic = HeaderValue::new(
            HeaderName::new_from_ascii_str("Auto-Submitted"),
            "auto-generated".to_owned(),
        );
        let mut mail = Message::builder()
            .message_id(Some(format!("<{id}@{}>", from.domain())))
            .from(Mailbox::new(Some("baton".to_owned()), from))
            .subject(self.title())
            .date(UNIX_EPOCH + Duration::from_secs(self.event.at.0))
            .raw_header(automatic);
        for to in &config.to {
            mail = mail.to(to.parse()?);
        }
        let detail = self.event.detail.as_ref().map(|it| format!("\n{it}\n")).unwrap_or_default();
        let text = format!("{}\n{detail}\nSent by baton on {}.\n", self.event.summary, self.sender);
        Ok(mail.singlepart(SinglePart::plain(text))?)
    }
}

#[cfg(test)]
mod tests {
    use baton_base::time::UnixTime;
    use baton_operations::events::event::EventKind;

    use super::*;

    #[test]
    fn service_output_cannot_alert_a_channel_or_inject_a_header() {
        let event =
            MonitorEvent::new(EventKind::RolledBack, "r7", UnixTime(0), "x\r\nBcc: a@b".to_owned());
        let event = MonitorEvent { detail: Some("``` <!channel>".to_owned()), ..event };
        let message = NotificationMessage {
            mesh: "acme".to_owned(),
            sender: "web1".to_owned(),
            event: &event,
        };
        let slack = message.json(WebhookFormat::Slack);
        assert_eq!(slack["text"], ":warning: [acme] x  Bcc: a@b\n```\n''' &lt;!channel&gt;\n```");
        let (to, from) = (vec!["ops@example.org".to_owned()], "baton@example.org".to_owned());
        let email = message.email(&EmailConfig { to, from, server: String::new(), login: None });
        let email = String::from_utf8(email.unwrap().formatted()).unwrap();
        assert!(
            email.contains(
                "\r\nSubject: [acme] x  Bcc: a@b\r\nDate: Thu, 01 Jan 1970 00:00:00 +0000"
            ),
            "{email}"
        );
    }
}
