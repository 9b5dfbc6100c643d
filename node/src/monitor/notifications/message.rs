//! Formats an event for each kind of destination. Parts of the text come from services, so every
//! format escapes them.

use baton_rollout::monitor::event::MonitorEvent;
use data_encoding::{BASE64, BASE64_MIME};
use jiff::Timestamp;
use jiff::tz::TimeZone;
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

    /// Returns the e-mail with its headers.
    pub(super) fn email(&self, EmailConfig { to, from, .. }: &EmailConfig) -> String {
        let at = Timestamp::from_second(i64::try_from(self.event.at.0).unwrap_or_default());
        let date =
            at.unwrap_or_default().to_zoned_datetime(TimeZone::UTC).strftime("%a, %d %b %Y %T %z");
        let id = blake3::hash(format!("{}/{}", self.mesh, self.event.key).as_bytes()).to_hex();
        let domain = from.rsplit('@').next().unwrap_or_default();
        let detail = self.event.detail.as_ref().map(|it| format!("\n{it}\n")).unwrap_or_default();
        let text = format!("{}\n{detail}\nSent by baton on {}.\n", self.event.summary, self.sender);
        let lines = [
            format!("From: baton <{from}>"),
            format!("To: {}", to.join(", ")),
            format!("Subject: {}", encode_header(&self.title())),
            format!("Date: {date}"),
            format!("Message-ID: <{id}@{domain}>"),
            "Auto-Submitted: auto-generated".to_owned(),
            "MIME-Version: 1.0".to_owned(),
            "Content-Type: text/plain; charset=utf-8".to_owned(),
            "Content-Transfer-Encoding: base64".to_owned(),
            String::new(),
            BASE64_MIME.encode(text.replace('\n', "\r\n").as_bytes()),
        ];
        lines.join("\r\n")
    }
}

/// Encodes text for a header, unless it is ASCII. RFC 2047 allows 75 bytes for each encoded word.
fn encode_header(text: &str) -> String {
    if text.is_ascii() {
        return text.to_owned();
    }
    let characters: Vec<_> = text.chars().collect();
    let word = |part: &[char]| {
        format!("=?utf-8?B?{}?=", BASE64.encode(String::from_iter(part).as_bytes()))
    };
    // Eleven characters have at most 44 bytes, so the word fits even in Base64.
    characters.chunks(11).map(word).collect::<Vec<_>>().join("\r\n ")
}

#[cfg(test)]
mod tests {
    use baton_base::time::UnixTime;
    use baton_rollout::monitor::event::EventKind;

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
        assert!(
            email.contains(
                "\r\nSubject: [acme] x  Bcc: a@b\r\nDate: Thu, 01 Jan 1970 00:00:00 +0000"
            ),
            "{email}"
        );
    }
}
