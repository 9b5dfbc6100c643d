//! Results of visits. In a visit, the node next to a balancer requests the site's front page
//! through that balancer, as a user would.

use core::fmt;

use serde::{Deserialize, Serialize};

/// Result of a request through one balancer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SiteView {
    /// Server of the balancer.
    pub balancer: String,
    /// Address that was asked for; missing if no site leads to the group.
    pub address: Option<String>,
    /// Status of the page, after the redirects within the site; missing if there is none.
    pub status: Option<u16>,
    /// Reason why users get no page.
    pub problem: Option<String>,
    /// Time for the page and its files.
    pub milliseconds: u64,
    /// Number of the page's styles, scripts and images that were asked for.
    pub files: usize,
    /// Sentences about the first few that are missing.
    pub missing: Vec<String>,
    /// Sentence about the first style or script that does not exist or fails.
    pub broken_file: Option<String>,
    /// Whether users come through an outer balancer, and so by another port.
    pub is_inner: bool,
    /// Whether `baton.toml` names the status as intended.
    pub is_intended: bool,
    /// Address of a file that only the group's balancers serve, for the next minute. Its content is its name.
    pub marker: Option<String>,
}

/// Last regular visit of a group's site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SiteRecord {
    /// Result through each balancer that has answered.
    pub views: Vec<SiteView>,
    /// Version that the group had.
    pub version: Option<String>,
    /// Status with which that version usually answers.
    pub usual_status: Option<u16>,
    /// Version with which a visit has last found nothing wrong.
    pub last_good_version: Option<String>,
    /// Whether the release has turned the visit off.
    pub is_off: bool,
}

impl SiteRecord {
    /// Returns whether the site itself has responded: with any status below 500, except 400 and
    /// 421, which reject the request or its host.
    pub fn has_response(&self) -> bool {
        self.views.iter().any(|view| {
            view.status.is_some_and(|status| status < 500 && !matches!(status, 400 | 421))
        })
    }
}

impl SiteView {
    /// Describes each visit. An address that is healthy through several balancers is listed once.
    pub fn describe_all<'a>(sites: impl IntoIterator<Item = &'a Self>) -> Vec<String> {
        let mut listed_addresses = std::collections::BTreeSet::new();
        let is_worth_listing = |site: &&'a Self| {
            site.problem.is_some()
                || !site.missing.is_empty()
                || listed_addresses.insert((&site.address, site.status))
        };
        sites.into_iter().filter(is_worth_listing).map(ToString::to_string).collect()
    }
}

/// Writes one line, and a further one for each missing file.
impl fmt::Display for SiteView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { balancer, milliseconds, files, .. } = self;
        let (Some(address), Some(status), None) = (&self.address, self.status, &self.problem)
        else {
            return write!(
                f,
                "warning: on {balancer}, {}",
                self.problem.as_deref().unwrap_or_default()
            );
        };
        write!(f, "{address} answers {status} in {milliseconds} ms")?;
        match (files, self.missing.len()) {
            (0, _) => Ok(()),
            (1, 0) => write!(f, ", with its one style, script or image"),
            (_, 0) => write!(f, ", with its {files} styles, scripts and images"),
            _ => self.missing.iter().try_for_each(|missing_file| {
                write!(f, "\nwarning: through {balancer}, {missing_file}")
            }),
        }
    }
}
