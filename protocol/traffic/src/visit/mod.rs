//! In a visit, a node requests an instance's pages and their files as a browser would, before any
//! user does (rule Visit of `docs/safety.md`).
//!
//! The service's controller starts the visits. The runtime makes the requests and returns a
//! [`VisitResult`], which [`comparison`] compares with the result for the old instance. The leader
//! tells the node whether other servers fail too. [`real_site`] visits through the balancer
//! instead.

pub mod comparison;
pub mod real_site;
pub mod site_results;
pub mod usual_status;

use core::fmt;
use core::net::IpAddr;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use baton_base::codec::{Field, Variant};
use baton_base::id::{RolloutId, Round};
use real_site::SiteVisitRequest;

/// Page that each visit requests first, unless the site has another front page.
pub const FRONT_PAGE: &str = "/";

/// Timeout for a response from a new instance. The baseline's timeout is shorter, so that a page
/// that responds near the limit decides nothing.
pub const NEW_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
pub const BASELINE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The balancer's site in front of a group, reduced to what the service can see of it in a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerSite {
    /// Name of the site, if its balancer knows one.
    pub host: Option<String>,
    /// Whether users come by HTTPS.
    pub is_https: bool,
    /// Path that the service gets for the front page, if the site forwards only some of its paths
    /// to the service.
    pub front_page: Option<String>,
    /// Headers that nginx is seen to add, without any that could be secret.
    #[serde(with = "Field::<6>")]
    pub headers: BTreeMap<String, String>,
}

/// How the visit affects a rollout.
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

/// Request for the runtime to make one visit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VisitRequest {
    /// Repeated in the result, to match it with this request.
    pub number: u64,
    /// Paths of the pages.
    pub pages: Vec<String>,
    /// Site whose requests the instance gets.
    pub site: Option<BalancerSite>,
    /// Timeout for each response.
    pub timeout: Duration,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VisitResult {
    /// The pages in order, followed by the files that they refer to.
    #[serde(rename = "stops")]
    pub resources: Vec<VisitedResource>,
    /// Last lines of the service's output, if a page has failed.
    pub output: String,
}

/// One page or file that a visit requested, with the result after following redirects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VisitedResource {
    /// Requested path. For a file, it has no query.
    pub path: String,
    /// How a browser would use the response.
    pub kind: ResourceKind,
    /// Final response.
    #[serde(rename = "answer")]
    pub response: VisitResponse,
    /// Path to which redirects have led, without its query.
    #[serde(rename = "led_to")]
    pub redirect_target: Option<String>,
    /// Whether the final response has a cache validator, with which a browser can get a 304.
    pub has_validator: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ResourceKind {
    Page,
    Style,
    Script,
    Image,
}

/// How a request ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum VisitResponse {
    /// Status code. A redirect appears here only if it leaves the site or leads to HTTPS.
    #[display("answers {_0}")]
    Status(u16),
    /// A page came instead of a file, as from a service that responds to all unknown paths with its
    /// front page.
    #[display("answers with a page in place of the file")]
    Page,
    /// The redirects do not end.
    #[display("redirects in a loop")]
    Loop,
    /// No response came. The text says why.
    #[display("does not answer ({_0})")]
    Silence(String),
}

/// Message about visits from the leader to a server of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VisitMessage {
    /// A page fails on a new instance of the group: visit the instance in service.
    LookAgain,
    /// The pages that fail on this server fail on the others, too.
    Shared,
    /// The failing pages work on another server, or no other server can be asked.
    Own,
    /// A balancer on another machine, which this text names, cannot connect to the new instance.
    Unreached(String),
    /// The real site serves these files without the group.
    ServedBySite(#[serde(with = "Variant::<6>")] BTreeSet<String>),
    /// Requests the node on a balancer's machine to visit the real site.
    RealSite(#[serde(with = "Variant::<6>")] SiteVisitRequest),
    /// A page fails on a new server. Like `LookAgain`, but also outside a rollout, and the result
    /// includes the pages that have always been broken here.
    ListBrokenPages(#[serde(with = "Variant::<7>")] ()),
    /// No other server serves, so a new server takes the users although a page fails there.
    Alone(#[serde(with = "Variant::<7>")] ()),
}

/// Facts from the visits of one service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VisitReport {
    /// Pages that fail on the new instance, which therefore gets no users.
    #[serde(rename = "doubted")]
    pub failing_pages: Vec<String>,
    /// Pages that failed in the visit after [`VisitMessage::LookAgain`], with the round in which
    /// that visit began.
    #[serde(rename = "second_look")]
    pub recheck: Option<(Round, Vec<String>)>,
    /// Problems that do not block the rollout, with the rollout in which they were found.
    pub warnings: Option<(RolloutId, Vec<String>)>,
    /// Rollout since which the front page redirects to a working page, or allows 304, which HAProxy
    /// counts as a redirect.
    pub redirects_since: Option<RolloutId>,
    /// Address on which the new instance listens, if no other machine can reach it there.
    pub local_address: Option<IpAddr>,
    /// Whether the instance counts as not ready because it listens where a balancer cannot reach
    /// it.
    pub is_unreached: bool,
    /// Whether visits are enabled for the release being rolled out.
    #[serde(rename = "is_on", with = "Field::<6>")]
    pub is_enabled: bool,
    /// Whether the last new instance has got users although no visit has reached a page there.
    #[serde(with = "Field::<6>")]
    pub lacks_page: bool,
    /// Files that the new instance lacks, which is why it gets no users.
    #[serde(with = "Field::<6>")]
    pub missing_files: Vec<String>,
    /// Whether the newest instance has no IPv6 socket.
    #[serde(with = "Field::<7>")]
    pub is_ipv4_only: bool,
}

impl VisitReport {
    /// Returns the address on which the new instance listens, if that can keep a balancer out.
    pub fn listener(&self) -> Option<IpAddr> {
        self.local_address.or(self.is_ipv4_only.then_some(core::net::Ipv4Addr::UNSPECIFIED.into()))
    }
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
    /// Whether a user would see that the service is broken.
    pub fn is_broken(&self) -> bool {
        matches!(self, Self::Status(500..) | Self::Loop | Self::Silence(_))
    }

    /// Whether a user gets what was asked for, here or elsewhere.
    pub fn works(&self) -> bool {
        matches!(self, Self::Status(200..400))
    }
}

impl VisitResult {
    pub fn broken_pages(&self) -> Vec<String> {
        let broken_resources = self.resources.iter().filter(|it| it.is_broken_page());
        broken_resources.map(|it| it.path.clone()).collect()
    }

    /// Returns the status of the front page, unless that page is broken.
    pub fn front_page_status(&self) -> Option<u16> {
        match self.resources.first()?.response {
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
            response,
            redirect_target: None,
            has_validator: false,
        };
        Self { resources: vec![resource], output: String::new() }
    }

    pub fn find(&self, path: &str) -> Option<&VisitedResource> {
        self.resources.iter().find(|it| it.path == path)
    }
}

/// Writes a sentence such as "the script /app.js answers 404".
impl fmt::Display for VisitedResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind_prefix = match self.kind {
            ResourceKind::Page => "",
            ResourceKind::Style => "the style sheet ",
            ResourceKind::Script => "the script ",
            ResourceKind::Image => "the image ",
        };
        match self.redirect_target.as_ref().filter(|destination| {
            **destination != self.path && self.response != VisitResponse::Loop
        }) {
            Some(destination) => write!(
                f,
                "{kind_prefix}{} leads to {destination}, which {}",
                self.path, self.response
            ),
            None => write!(f, "{kind_prefix}{} {}", self.path, self.response),
        }
    }
}
