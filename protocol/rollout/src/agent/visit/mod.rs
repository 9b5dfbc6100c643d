//! Visit: a node asks an instance for the pages that users would ask for, before any of them does (rule Visit of `docs/safety.md`).
//!
//! The runtime makes the requests, and returns a [`VisitResult`]. [`comparison`] compares it with that of the old instance. The controller of
//! the service orders the visits, and the leader says whether other servers fail, too. [`real_site`] asks through the balancer.

pub mod comparison;
pub mod real_site;

use core::fmt;
use core::net::IpAddr;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use baton_base::codec::{Field, Variant};
use baton_base::id::{RolloutId, Round};
use real_site::SiteVisitRequest;

/// Page that each visit asks for first, unless the site has another one.
pub const FRONT_PAGE: &str = "/";

/// Time limit for an answer of a new instance, and for one with which it is compared. A page near the limit decides nothing.
pub const NEW_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const BASELINE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Site in front of a group, as far as its service can tell it from another one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerSite {
    /// Name of the site, if its balancer knows one.
    pub host: Option<String>,
    /// Whether users come by HTTPS.
    pub is_https: bool,
    /// Path that the service gets for the front page, if the site leads only a part of its paths there.
    pub front_page: Option<String>,
    /// Headers that nginx is seen to add, without any that could be secret.
    #[serde(with = "Field::<6>")]
    pub headers: BTreeMap<String, String>,
}

/// Weight of the visit in a rollout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum VisitRule {
    /// There is no visit.
    #[default]
    Off,
    /// Whatever it finds is a warning.
    Warns,
    /// A new instance gets no users before it has passed.
    Decides,
}

/// Order for one visit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VisitRequest {
    /// Number that the result repeats.
    pub number: u64,
    /// Paths of the pages.
    pub pages: Vec<String>,
    /// Site whose requests the instance gets.
    pub site: Option<BalancerSite>,
    /// Time limit for each answer.
    pub timeout: Duration,
}

/// Result of one visit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VisitResult {
    /// The pages in their order, and then the files that they name.
    pub stops: Vec<VisitedResource>,
    /// Last lines of the service, if a page has failed.
    pub output: String,
}

/// Request of a visit, with the redirects that follow from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VisitedResource {
    /// Path that was asked for. That of a file has no query.
    pub path: String,
    /// Use that a browser would make of the answer.
    pub kind: ResourceKind,
    /// Last answer.
    pub answer: VisitResponse,
    /// Path to which redirects have led, without its query.
    pub led_to: Option<String>,
    /// Whether the last answer lets a browser ask again for a 304.
    pub has_validator: bool,
}

/// Use of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ResourceKind {
    /// Page that a user opens.
    Page,
    /// Style sheet of a page.
    Style,
    /// Script of a page.
    Script,
    /// Image in a page.
    Image,
}

/// End of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VisitResponse {
    /// Status code. A redirect is one that leaves the site, or leads to HTTPS.
    Status(u16),
    /// A page has come in place of a file, as from a service that answers all unknown paths with its first page.
    Page,
    /// The redirects do not end.
    Loop,
    /// No answer has come. The text says why.
    Silence(String),
}

/// Word of the leader to a server of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VisitMessage {
    /// A page fails on a new instance of the group: visit the instance in service.
    LookAgain,
    /// The pages that fail on this server fail on the others, too.
    Shared,
    /// They work on another server, or no other one can be asked.
    Own,
    /// A balancer on another machine, which this text names, cannot connect to the new instance.
    Unreached(String),
    /// The real site serves these files without the group.
    ServedBySite(#[serde(with = "Variant::<6>")] BTreeSet<String>),
    /// The node beside a balancer is to visit the real site.
    RealSite(#[serde(with = "Variant::<6>")] SiteVisitRequest),
}

/// Facts from the visits of one service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VisitReport {
    /// Pages that fail on the new instance, which therefore gets no users.
    pub doubted: Vec<String>,
    /// Pages that have failed after the word [`VisitMessage::LookAgain`], with the round in which that visit began.
    pub second_look: Option<(Round, Vec<String>)>,
    /// Findings that stop nothing, with the rollout in which they were made.
    pub warnings: Option<(RolloutId, Vec<String>)>,
    /// Rollout in which the front page has begun to lead to one that works, or to allow 304, which HAProxy counts as a redirect.
    pub redirects_since: Option<RolloutId>,
    /// Address on which the new instance listens, if no other machine can reach it there.
    pub local_address: Option<IpAddr>,
    /// Whether the instance counts as not ready for that reason.
    pub is_unreached: bool,
    /// Whether the release under way may be visited.
    #[serde(with = "Field::<6>")]
    pub is_on: bool,
    /// Whether the last new instance has got users although no visit has reached a page there.
    #[serde(with = "Field::<6>")]
    pub lacks_page: bool,
    /// Files for whose lack the new instance gets no users.
    #[serde(with = "Field::<6>")]
    pub missing_files: Vec<String>,
}

impl BalancerSite {
    /// Returns the path of the front page behind a site, or without any.
    pub fn front_page_of(site: Option<&Self>) -> &str {
        site.and_then(|it| it.front_page.as_deref())
            .filter(|it| it.starts_with('/'))
            .unwrap_or(FRONT_PAGE)
    }
}

impl VisitResponse {
    /// Whether a user would see that the service is out of order.
    pub fn is_broken(&self) -> bool {
        matches!(self, Self::Status(500..) | Self::Loop | Self::Silence(_))
    }

    /// Whether a user gets what was asked for, here or elsewhere.
    pub fn works(&self) -> bool {
        matches!(self, Self::Status(200..400))
    }
}

impl VisitResult {
    /// Returns the paths of the pages that are out of order.
    pub fn broken_pages(&self) -> Vec<String> {
        let broken = self
            .stops
            .iter()
            .filter(|resource| resource.kind == ResourceKind::Page && resource.answer.is_broken());
        broken.map(|it| it.path.clone()).collect()
    }

    /// Returns the status with which the front page has answered, unless it is out of order.
    pub fn front_page_status(&self) -> Option<u16> {
        match self.stops.first()?.answer {
            VisitResponse::Status(status @ ..500) => Some(status),
            _ => None,
        }
    }

    /// Returns a visit that has only seen the front page.
    pub fn from_front_page(path: &str, response: VisitResponse) -> Self {
        let path = path.to_owned();
        let resource = VisitedResource {
            path,
            kind: ResourceKind::Page,
            answer: response,
            led_to: None,
            has_validator: false,
        };
        Self { stops: vec![resource], output: String::new() }
    }

    fn find(&self, path: &str) -> Option<&VisitedResource> {
        self.stops.iter().find(|it| it.path == path)
    }
}

/// Writes words such as "answers 500".
impl fmt::Display for VisitResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => write!(f, "answers {status}"),
            Self::Page => f.write_str("answers with a page in place of the file"),
            Self::Loop => f.write_str("redirects in a loop"),
            Self::Silence(why) => write!(f, "does not answer ({why})"),
        }
    }
}

/// Writes a sentence such as "the script /app.js answers 404".
impl fmt::Display for VisitedResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.kind {
            ResourceKind::Page => "",
            ResourceKind::Style => "the style sheet ",
            ResourceKind::Script => "the script ",
            ResourceKind::Image => "the image ",
        };
        match self
            .led_to
            .as_ref()
            .filter(|destination| **destination != self.path && self.answer != VisitResponse::Loop)
        {
            Some(end) => write!(f, "{what}{} leads to {end}, which {}", self.path, self.answer),
            None => write!(f, "{what}{} {}", self.path, self.answer),
        }
    }
}
