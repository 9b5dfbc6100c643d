//! Compares the visit of a new release with that of the old one. Only a change for the worse fails
//! a release.

use super::{ResourceKind, VisitResponse, VisitResult, VisitedResource};
use crate::monitor::problems::UsualStatus;
use baton_spec::intended::IntendedResponses;

/// Problems that one visit has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VisitAssessment {
    /// Problems that fail the release.
    pub faults: Vec<String>,
    /// Paths of the faults, but only if all of them are broken pages, a failure that other servers
    /// may share.
    pub doubted: Vec<String>,
    /// Paths of the faults that are files.
    pub missing_files: Vec<String>,
    /// Problems that do not fail the release.
    pub warnings: Vec<String>,
    /// Whether users will legitimately get more responses with a status from 300 to 399.
    pub redirects_more: bool,
}

/// What the visit of a new instance is compared against.
#[derive(Clone, Copy, Debug)]
pub struct VisitComparison<'a> {
    /// Visit of the old instance, if there was one.
    pub before: Option<&'a VisitResult>,
    /// Paths of `[ready] pages`.
    pub named: &'a [String],
    /// Whether a balancer may serve files that the instance does not have.
    pub has_balancer: bool,
}

enum VisitProblem {
    Fault(String),
    Warning(String),
}

impl VisitComparison<'_> {
    pub fn evaluate(self, tour: &VisitResult) -> VisitAssessment {
        let (mut assessment, mut may_be_shared) = (VisitAssessment::default(), true);
        for stop in &tour.stops {
            match if stop.kind == ResourceKind::Page {
                self.check_page(stop, tour)
            } else {
                self.check_file(stop)
            } {
                Some(VisitProblem::Fault(fault)) => {
                    assessment.faults.push(fault);
                    assessment.doubted.push(stop.path.clone());
                    assessment
                        .missing_files
                        .extend((stop.kind != ResourceKind::Page).then(|| stop.path.clone()));
                    may_be_shared &= stop.kind == ResourceKind::Page && stop.answer.is_broken();
                }
                Some(VisitProblem::Warning(warning)) => assessment.warnings.push(warning),
                None => {}
            }
        }
        assessment.doubted.retain(|_| may_be_shared);
        let front = tour.stops.first().filter(|it| it.answer.works());
        let old = self.before.and_then(|it| it.stops.first());
        assessment.redirects_more = front.zip(old).is_some_and(|(new, old)| {
            (new.led_to.is_some() && old.led_to.is_none())
                || (new.has_validator && !old.has_validator)
        });
        assessment
    }

    /// Warns of a style sheet or a script whose name has changed. While both releases serve, each
    /// lacks a file of the other's pages.
    pub fn renamed_file_warning(
        self,
        tour: &VisitResult,
        is_image: bool,
        is_files: bool,
    ) -> Option<String> {
        let only_in = |one: &'_ VisitResult, other: &VisitResult| {
            let is_needed = |stop: &&VisitedResource| {
                matches!(stop.kind, ResourceKind::Style | ResourceKind::Script)
                    && stop.answer.works()
            };
            one.stops
                .iter()
                .filter(is_needed)
                .find(|stop| other.find(&stop.path).is_none())
                .cloned()
        };
        let before = self.before?;
        let (_, new) = (only_in(before, tour)?, only_in(tour, before)?);
        let (assets, site) = (
            "name their directory under `assets` in baton.toml",
            "let baton write the site, with --domain",
        );
        let cure = match (is_image, is_files) {
            (true, _) => site.to_owned(),
            // The balancer hears of a switch only after it.
            (_, true) => assets.to_owned(),
            _ => format!("{assets}, or {site}"),
        };
        Some(format!(
            "pages can lack their files during a rollout, because names change. To prevent that, {cure}. New is {}",
            new.path
        ))
    }

    fn check_page(self, stop: &VisitedResource, tour: &VisitResult) -> Option<VisitProblem> {
        if stop.answer.works() {
            return None;
        }
        let old = self.before.and_then(|it| it.find(&stop.path)).map(|it| &it.answer);
        let is_named = self.named.contains(&stop.path);
        let refuses_name =
            |page: &VisitedResource| matches!(page.answer, VisitResponse::Status(400 | 421));
        let fronts = [Some(tour), self.before].map(|it| it?.stops.first());
        match old {
            // Users may well use another host name than the visit does.
            _ if refuses_name(stop) && fronts.iter().flatten().all(|it| refuses_name(it)) => {
                let hint = "so the visit sees nothing. If the service accepts only its own names, set host under [ready]";
                (fronts[0] == Some(stop)).then(|| VisitProblem::Warning(format!("{stop}, {hint}")))
            }
            Some(VisitResponse::Status(status @ ..500)) if stop.answer.is_broken() => {
                Some(VisitProblem::Fault(format!("{stop}, and answered {status} before")))
            }
            _ if is_named => {
                let finding = format!("{stop}, and [ready] pages names it");
                Some(match self.before {
                    Some(_) => VisitProblem::Fault(finding),
                    None => VisitProblem::Warning(finding),
                })
            }
            Some(VisitResponse::Status(status @ 200..400)) => {
                Some(VisitProblem::Warning(format!("{stop}, and answered {status} before")))
            }
            _ => stop.answer.is_broken().then(|| VisitProblem::Warning(stop.to_string())),
        }
    }

    /// The instance is responsible for a file if the old instance served other files under the same
    /// top-level directory.
    fn check_file(self, stop: &VisitedResource) -> Option<VisitProblem> {
        let old = self.before.and_then(|it| it.find(&stop.path));
        if stop.answer.works() || old.is_some_and(|it| !it.answer.works()) {
            return None;
        }
        let mut beside = self.before.into_iter().flat_map(|it| &it.stops).filter(|other| {
            other.kind != ResourceKind::Page
                && first_directory(&other.path) == first_directory(&stop.path)
        });
        match beside.any(|sibling| matches!(sibling.answer, VisitResponse::Status(200..300))) {
            true if stop.is_missing_file() => Some(VisitProblem::Fault(stop.to_string())),
            false if self.has_balancer => None,
            _ => Some(VisitProblem::Warning(stop.to_string())),
        }
    }
}

/// What a visit of the real site is compared against.
#[derive(Clone, Copy, Debug)]
pub struct SiteComparison<'a> {
    /// Visit with the previous release.
    pub before: &'a VisitResult,
    /// Responses that the new release gives on purpose.
    pub intended: &'a IntendedResponses,
    /// Whether the visit used the host name that users know.
    pub has_name: bool,
}

impl SiteComparison<'_> {
    /// Describes the first change for the worse.
    pub fn fault(self, tour: &VisitResult) -> Option<String> {
        let (usual, (page, files)) = (self.before.front_page_status()?, tour.stops.split_first()?);
        let is_worse = match page.answer {
            VisitResponse::Status(400 | 421) => self.has_name && !matches!(usual, 400 | 421),
            VisitResponse::Status(status @ ..500) => {
                UsualStatus(Some(usual)).is_rejection(status, false)
            }
            _ => true,
        };
        if is_worse && !page.is_intended(self.intended) {
            return Some(format!("{page}, and answered {usual} before"));
        }
        // A file that was missing before may have another name now.
        let missing = |tour: &VisitResult, like: &VisitedResource| {
            tour.stops
                .iter()
                .filter(|file| {
                    file.is_missing_file()
                        && first_directory(&file.path) == first_directory(&like.path)
                })
                .count()
        };
        let is_new = |file: &VisitedResource| {
            self.before
                .find(&file.path)
                .map_or(missing(tour, file) > missing(self.before, file), |old| old.answer.works())
        };
        files
            .iter()
            .find(|file| file.is_missing_file() && is_new(file) && !file.is_intended(self.intended))
            .map(ToString::to_string)
    }
}

impl VisitedResource {
    /// Whether the release gives this response on purpose.
    pub fn is_intended(&self, intended: &IntendedResponses) -> bool {
        let mut paths = self.led_to.iter().chain([&self.path]);
        matches!(self.answer, VisitResponse::Status(status) if paths.any(|path| intended.covers_page(path, status)))
    }

    /// Whether a page lacks this style sheet or script. A rejection does not count, because it may
    /// be meant for visitors without a login.
    fn is_missing_file(&self) -> bool {
        matches!(self.kind, ResourceKind::Style | ResourceKind::Script)
            && !self.answer.works()
            && !matches!(self.answer, VisitResponse::Status(401 | 403 | 429))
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
        let stop = |word: &str| {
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
                answer: response,
                led_to: None,
                has_validator: false,
            }
        };
        VisitResult { stops: text.split_whitespace().map(stop).collect(), output: String::new() }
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
            let fault = SiteComparison { before: &tour(before), intended, has_name: true }
                .fault(&tour(now));
            assert_eq!(fault.is_some(), is_fault, "{before} {now}");
        }
    }

    #[test]
    fn renamed_style_sheet_causes_a_warning_and_an_added_one_does_not() {
        let old = tour("/=200 /1.css=200");
        let comparison = VisitComparison { before: Some(&old), named: &[], has_balancer: true };
        let warning =
            comparison.renamed_file_warning(&tour("/=200 /2.css=200"), false, false).unwrap();
        assert!(warning.contains("`assets`") && warning.ends_with("/2.css"), "{warning}");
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
            let comparison =
                VisitComparison { before: old.as_ref(), named: &named, has_balancer: true };
            let VisitAssessment { faults, doubted, warnings, .. } = comparison.evaluate(&tour(now));
            let found = [("doubt", doubted), ("fault", faults), ("warning", warnings)];
            let found = found.iter().find(|(_, all)| !all.is_empty());
            assert_eq!(found.map_or("well", |(name, _)| name), expected, "{before:?} {now}");
        }
    }
}
