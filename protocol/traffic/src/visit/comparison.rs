//! Compares the visit (baton's own test requests for pages and their files) of a new release with
//! that of the old one. Only a change for the worse fails a release.

use super::{ResourceKind, VisitResponse, VisitResult, VisitedResource};
use crate::visit::usual_status::UsualStatus;
use baton_spec::intended::IntendedResponses;

/// A resource whose response fails a release.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{description}")]
pub struct Fault {
    pub resource: VisitedResource,
    pub description: String,
}

impl Fault {
    /// Returns the paths of `faults`, but only if all are broken pages, a failure that other
    /// servers may share.
    pub fn failing_pages(faults: &[Self]) -> Vec<String> {
        let paths =
            faults.iter().map(|it| it.resource.is_broken_page().then(|| it.resource.path.clone()));
        paths.collect::<Option<_>>().unwrap_or_default()
    }

    pub fn missing_files(faults: &[Self]) -> Vec<String> {
        let files = faults.iter().filter(|it| it.resource.kind != ResourceKind::Page);
        files.map(|it| it.resource.path.clone()).collect()
    }
}

/// What the visit of a new instance is compared against.
#[derive(Clone, Copy, Debug)]
pub struct VisitComparison<'a> {
    /// Visit of the old instance, if there was one.
    pub baseline: Option<&'a VisitResult>,
    /// Paths of `[ready] pages`.
    pub configured_pages: &'a [String],
    /// Whether a balancer may serve files that the instance does not have.
    pub has_balancer: bool,
}

enum VisitProblem {
    Fault(String),
    Warning(String),
}

impl VisitComparison<'_> {
    /// Returns the faults, and warnings about what does not fail the release.
    pub fn evaluate(self, visit: &VisitResult) -> (Vec<Fault>, Vec<String>) {
        let (mut faults, mut warnings) = (Vec::new(), Vec::new());
        for resource in &visit.resources {
            let problem = match resource.kind {
                ResourceKind::Page => self.check_page(resource, visit),
                _ => self.check_file(resource),
            };
            match problem {
                Some(VisitProblem::Fault(description)) => {
                    faults.push(Fault { resource: resource.clone(), description })
                }
                Some(VisitProblem::Warning(warning)) => warnings.push(warning),
                None => {}
            }
        }
        (faults, warnings)
    }

    /// Whether users will legitimately get more responses with a status from 300 to 399.
    pub fn redirects_more(self, visit: &VisitResult) -> bool {
        let new_front_page = visit.resources.first().filter(|it| it.response.works());
        let old_front_page = self.baseline.and_then(|it| it.resources.first());
        new_front_page.zip(old_front_page).is_some_and(|(new, old)| {
            (new.redirect_target.is_some() && old.redirect_target.is_none())
                || (new.has_validator && !old.has_validator)
        })
    }

    /// Warns of a style sheet or a script whose name has changed. While both releases serve, each
    /// lacks a file of the other's pages.
    pub fn renamed_file_warning(
        self,
        visit: &VisitResult,
        is_container_image: bool,
        is_files: bool,
    ) -> Option<String> {
        let only_in = |one: &'_ VisitResult, other: &VisitResult| {
            let is_needed = |resource: &&VisitedResource| {
                matches!(resource.kind, ResourceKind::Style | ResourceKind::Script)
                    && resource.response.works()
            };
            one.resources
                .iter()
                .filter(is_needed)
                .find(|resource| other.find(&resource.path).is_none())
                .cloned()
        };
        let baseline = self.baseline?;
        let (_, new_file) = (only_in(baseline, visit)?, only_in(visit, baseline)?);
        let (assets_hint, site_hint) = (
            "name their directory under `assets` in baton.toml",
            "let baton write the site, with --domain",
        );
        let remedy = match (is_container_image, is_files) {
            (true, _) => site_hint.to_owned(),
            // The balancer hears of a switch only after it.
            (_, true) => assets_hint.to_owned(),
            _ => format!("{assets_hint}, or {site_hint}"),
        };
        Some(format!(
            "pages can lack their files during a rollout, because names change. To prevent that, \
             {remedy}. New is {}",
            new_file.path
        ))
    }

    fn check_page(self, resource: &VisitedResource, visit: &VisitResult) -> Option<VisitProblem> {
        if resource.response.works() {
            return None;
        }
        let old_response =
            self.baseline.and_then(|it| it.find(&resource.path)).map(|it| &it.response);
        let is_configured = self.configured_pages.contains(&resource.path);
        let rejects_host_name =
            |page: &VisitedResource| matches!(page.response, VisitResponse::Status(400 | 421));
        let front_pages = [Some(visit), self.baseline].map(|it| it?.resources.first());
        match old_response {
            // Users may well use another host name than the visit does.
            _ if rejects_host_name(resource)
                && front_pages.iter().flatten().all(|it| rejects_host_name(it)) =>
            {
                let hint = "so the visit sees nothing. If the service accepts only its own names, set host under [ready]";
                (front_pages[0] == Some(resource))
                    .then(|| VisitProblem::Warning(format!("{resource}, {hint}")))
            }
            Some(VisitResponse::Status(status @ ..500)) if resource.response.is_broken() => {
                Some(VisitProblem::Fault(format!("{resource}, and answered {status} before")))
            }
            _ if is_configured => {
                let problem = format!("{resource}, and [ready] pages names it");
                Some(match self.baseline {
                    Some(_) => VisitProblem::Fault(problem),
                    None => VisitProblem::Warning(problem),
                })
            }
            Some(VisitResponse::Status(status @ 200..400)) => {
                Some(VisitProblem::Warning(format!("{resource}, and answered {status} before")))
            }
            _ => resource.response.is_broken().then(|| VisitProblem::Warning(resource.to_string())),
        }
    }

    /// The instance is responsible for a file if the old instance served other files under the same
    /// top-level directory.
    fn check_file(self, resource: &VisitedResource) -> Option<VisitProblem> {
        let old_resource = self.baseline.and_then(|it| it.find(&resource.path));
        if resource.response.works() || old_resource.is_some_and(|it| !it.response.works()) {
            return None;
        }
        let mut siblings = self.baseline.into_iter().flat_map(|it| &it.resources).filter(|other| {
            other.kind != ResourceKind::Page
                && first_directory(&other.path) == first_directory(&resource.path)
        });
        match siblings.any(|sibling| matches!(sibling.response, VisitResponse::Status(200..300))) {
            true if resource.is_missing_file() => Some(VisitProblem::Fault(resource.to_string())),
            false if self.has_balancer => None,
            _ => Some(VisitProblem::Warning(resource.to_string())),
        }
    }
}

/// What a visit of the real site is compared against.
#[derive(Clone, Copy, Debug)]
pub struct SiteComparison<'a> {
    /// Visit with the previous release.
    pub baseline: &'a VisitResult,
    /// Responses that the new release gives on purpose.
    pub intended: &'a IntendedResponses,
    /// Whether the visit used the host name that users know.
    pub uses_public_host_name: bool,
}

impl SiteComparison<'_> {
    /// Describes the first change for the worse.
    pub fn fault(self, visit: &VisitResult) -> Option<String> {
        let (baseline_status, (page, files)) =
            (self.baseline.front_page_status()?, visit.resources.split_first()?);
        let is_worse = match page.response {
            VisitResponse::Status(400 | 421) => {
                self.uses_public_host_name && !matches!(baseline_status, 400 | 421)
            }
            VisitResponse::Status(status @ ..500) => {
                UsualStatus(Some(baseline_status)).is_rejection(status, false)
            }
            _ => true,
        };
        if is_worse && !page.is_intended(self.intended) {
            return Some(format!("{page}, and answered {baseline_status} before"));
        }
        // A file that was missing before may have another name now.
        let count_missing_siblings = |visit: &VisitResult, reference_file: &VisitedResource| {
            visit
                .resources
                .iter()
                .filter(|file| {
                    file.is_missing_file()
                        && first_directory(&file.path) == first_directory(&reference_file.path)
                })
                .count()
        };
        let is_newly_missing = |file: &VisitedResource| {
            self.baseline.find(&file.path).map_or(
                count_missing_siblings(visit, file) > count_missing_siblings(self.baseline, file),
                |old| old.response.works(),
            )
        };
        files
            .iter()
            .find(|file| {
                file.is_missing_file() && is_newly_missing(file) && !file.is_intended(self.intended)
            })
            .map(ToString::to_string)
    }
}

impl VisitedResource {
    pub fn is_broken_page(&self) -> bool {
        self.kind == ResourceKind::Page && self.response.is_broken()
    }

    /// Whether the release gives this response on purpose.
    pub fn is_intended(&self, intended: &IntendedResponses) -> bool {
        let mut paths = self.redirect_target.iter().chain([&self.path]);
        matches!(self.response, VisitResponse::Status(status) if paths.any(|path| intended.covers_page(path, status)))
    }

    /// Whether a page lacks this style sheet or script. A rejection does not count, because it may
    /// be meant for visitors without a login.
    fn is_missing_file(&self) -> bool {
        matches!(self.kind, ResourceKind::Style | ResourceKind::Script)
            && !self.response.works()
            && !matches!(self.response, VisitResponse::Status(401 | 403 | 429))
    }
}

/// Returns `static` for `/static/css/a.css`, and an empty name for `/a.css`.
fn first_directory(path: &str) -> &str {
    path.trim_start_matches('/').split_once('/').map_or("", |(first, _)| first)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses text such as `/=200 /a.css=404`.
    fn tour(text: &str) -> VisitResult {
        let resource = |word: &str| {
            let (path, response) = word.split_once('=').unwrap();
            let kind = match path.rsplit_once('.').map(|(_, end)| end) {
                Some("css") => ResourceKind::Style,
                Some("png") => ResourceKind::Image,
                _ => ResourceKind::Page,
            };
            let response = match response {
                "loop" => VisitResponse::Loop,
                "page" => VisitResponse::Page,
                "none" => VisitResponse::Silence("refused".to_owned()),
                status => VisitResponse::Status(status.parse().unwrap()),
            };
            VisitedResource {
                path: path.to_owned(),
                kind,
                response,
                redirect_target: None,
                has_validator: false,
            }
        };
        VisitResult {
            resources: text.split_whitespace().map(resource).collect(),
            output: String::new(),
        }
    }

    #[test]
    fn the_real_site_fails_a_release_for_what_worked_before() {
        let intended = &IntendedResponses(vec!["503".parse().unwrap()]);
        for (before, now, is_fault) in [
            ("/=200", "/=loop", true),
            ("/=404", "/=400", true),
            ("/=200", "/=404", true),
            ("/=200 /s/1.css=200", "/=200 /t/2.css=404", true),
            ("/=200 /s/1.css=404", "/=200 /s/2.css=404 /s/3.css=404", true),
            ("/=200 /s/1.css=404", "/=200 /s/2.css=404 /a.png=404", false),
            ("/=200", "/=401", false),
            ("/=200", "/=503", false),
            ("/=500", "/=500", false),
        ] {
            let fault =
                SiteComparison { baseline: &tour(before), intended, uses_public_host_name: true }
                    .fault(&tour(now));
            assert_eq!(fault.is_some(), is_fault, "{before} {now}");
        }
    }

    #[test]
    fn fault_of_the_real_site_names_the_response() {
        let (baseline, intended) =
            (&tour("/=200 /static/a.css=200"), &IntendedResponses(Vec::new()));
        let fault = |now| {
            SiteComparison { baseline, intended, uses_public_host_name: true }
                .fault(&tour(now))
                .unwrap()
        };
        insta::assert_snapshot!(fault("/=400"), @"/ answers 400, and answered 200 before");
        insta::assert_snapshot!(fault("/=200 /assets/a.css=404"), @"the style sheet /assets/a.css answers 404");
    }

    #[test]
    fn renamed_style_sheet_causes_a_warning_and_an_added_one_does_not() {
        let old = tour("/=200 /1.css=200");
        let comparison =
            VisitComparison { baseline: Some(&old), configured_pages: &[], has_balancer: true };
        let warning =
            comparison.renamed_file_warning(&tour("/=200 /2.css=200"), false, false).unwrap();
        insta::assert_snapshot!(warning, @"pages can lack their files during a rollout, because names change. To prevent that, name their directory under `assets` in baton.toml, or let baton write the site, with --domain. New is /2.css");
        let of_files =
            comparison.renamed_file_warning(&tour("/=200 /2.css=200"), false, true).unwrap();
        assert!(of_files.contains("`assets`") && !of_files.contains("--domain"), "{of_files}");
        assert_eq!(
            comparison.renamed_file_warning(&tour("/=200 /1.css=200 /2.css=200"), false, false),
            None
        );
    }

    #[test]
    fn only_a_change_for_the_worse_fails_a_release() {
        for (before, now, expected) in [
            (Some("/=200"), "/=500", "doubt"),
            (Some("/=401"), "/=none", "doubt"),
            (Some("/=301"), "/=loop", "doubt"),
            (Some("/=200"), "/=301", "well"),
            (Some("/=404"), "/=404", "well"),
            (Some("/=200"), "/=404", "warning"),
            (Some("/=500"), "/=500", "warning"),
            (None, "/=500", "warning"),
            (Some("/=200 /cart=404"), "/=200 /cart=404", "fault"),
            (Some("/=200 /cart=500"), "/=200 /cart=500", "doubt"),
            (None, "/=200 /cart=404", "warning"),
            (Some("/=400 /cart=400"), "/=400 /cart=400", "warning"),
            (Some("/=200 /cart=200"), "/=400 /cart=400", "fault"),
            (Some("/=200 /s/1.css=200"), "/=200 /s/x/2.css=404", "fault"),
            (Some("/=200 /1.png=200"), "/=200 /2.css=page", "fault"),
            (Some("/=200 /s/1.css=200"), "/=200 /s/2.png=404", "warning"),
            (Some("/=200 /s/1.css=200"), "/=200 /t/2.css=404", "well"),
            (Some("/=200 /s/1.css=404"), "/=200 /s/2.css=404", "well"),
            (Some("/=200 /s/1.css=200 /s/2.css=404"), "/=200 /s/2.css=404", "well"),
        ] {
            let (old, named) = (before.map(tour), ["/cart".to_owned()]);
            let comparison = VisitComparison {
                baseline: old.as_ref(),
                configured_pages: &named,
                has_balancer: true,
            };
            let (faults, warnings) = comparison.evaluate(&tour(now));
            let doubted = Fault::failing_pages(&faults);
            let faults = Vec::from_iter(faults.iter().map(Fault::to_string));
            let found = [("doubt", doubted), ("fault", faults), ("warning", warnings)];
            let found = found.iter().find(|(_, all)| !all.is_empty());
            assert_eq!(found.map_or("well", |(name, _)| name), expected, "{before:?} {now}");
        }
    }
}
