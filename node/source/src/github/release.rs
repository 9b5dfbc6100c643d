//! Looks up GitHub releases and their assets, the files attached to them.

use std::path::Path;

use baton_release::origin::{Origin, subject_of};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use super::{GithubClient, GithubError};
use baton_api::exit::CommandError;

/// Characters to percent-encode when a tag is part of a URL.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_').remove(b'~');

/// State of an asset whose upload is complete.
const UPLOADED: &str = "uploaded";

#[derive(Clone, Debug, Deserialize)]
pub struct GithubRelease {
    /// Tag from which the release was made.
    #[serde(rename = "tag_name")]
    pub tag: String,
    assets: Vec<Asset>,
    #[serde(default)]
    draft: bool,
    #[serde(default)]
    prerelease: bool,
}

/// File that is attached to a release.
#[derive(Clone, Debug, Deserialize)]
pub struct Asset {
    id: u64,
    pub name: String,
    /// Size of the file, in bytes.
    pub size: u64,
    state: String,
    /// Hash of the file, such as `sha256:…`. Older assets have none.
    pub digest: Option<String>,
}

#[derive(Deserialize)]
struct Commit {
    sha: String,
    commit: CommitDetails,
}

#[derive(Deserialize)]
struct CommitDetails {
    author: Author,
    #[serde(default)]
    message: String,
}

#[derive(Deserialize)]
struct Author {
    name: String,
}

impl GithubClient {
    /// Returns the release of a tag. Without a tag, returns the latest release that is neither a
    /// draft nor a pre-release.
    pub fn release(&self, tag: Option<&str>) -> Result<GithubRelease, CommandError> {
        let result = match tag {
            Some(tag) => self.get(&format!("releases/tags/{}", escaped(tag))),
            None => self.get("releases/latest"),
        };
        result.map_err(|error| match error {
            GithubError::NotFound => self.missing_release_error(tag),
            error => error.into(),
        })
    }

    /// Returns the tags of the last 100 releases, without drafts and pre-releases.
    pub fn published_tags(&self) -> Result<Vec<String>, CommandError> {
        let releases: Vec<GithubRelease> = self.get("releases?per_page=100")?;
        Ok(releases.into_iter().filter(|it| !it.draft && !it.prerelease).map(|it| it.tag).collect())
    }

    /// Builds the error for a missing release, which lists the releases that do exist.
    fn missing_release_error(&self, tag: Option<&str>) -> CommandError {
        let name = &self.repository_name;
        let requested = match tag {
            Some(tag) => format!("release {tag}"),
            None => "release that is neither a draft nor a pre-release".to_owned(),
        };
        match self.get::<Vec<GithubRelease>>("releases?per_page=10") {
            Ok(releases) if releases.is_empty() => CommandError::refused(format!(
                "{name} has no releases on GitHub; publish one for a tag, or deploy the files of the tag without --asset"
            )),
            Ok(releases) => {
                let tags: Vec<_> = releases.iter().map(|release| release.tag.as_str()).collect();
                let tags = tags.join(", ");
                CommandError::refused(format!(
                    "{name} has no {requested} on GitHub; the latest are {tags}"
                ))
            }
            Err(GithubError::NotFound) => CommandError::refused(format!(
                "GitHub shows no repository {name}; if it is private, add --github-token-file with a token that may read it"
            )),
            Err(error) => error.into(),
        }
    }

    /// Returns the commit of a tag.
    pub fn commit_of(&self, tag: &str, repository: String) -> Result<Origin, GithubError> {
        // The response also lists the changed files. One per page is the minimum.
        let path = format!("commits/{}?per_page=1", escaped(&format!("tags/{tag}")));
        let Commit { sha, commit } = self.get(&path)?;
        let (repository, author) = (Some(repository), commit.author.name);
        let subject = subject_of(&commit.message);
        Ok(Origin { repository, commit: sha, author, is_modified: false, subject })
    }

    /// Downloads an asset, and calls `progress` with the number of bytes written so far.
    pub fn download_asset(
        &self,
        asset: &Asset,
        to: &Path,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), GithubError> {
        self.download(&format!("releases/assets/{}", asset.id), to, progress)
    }
}

fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

impl GithubRelease {
    /// Returns whether a fully uploaded asset matches `pattern`.
    pub fn has_asset(&self, pattern: &str) -> bool {
        self.matching_assets(pattern).next().is_some()
    }

    /// Returns the one asset that matches `pattern`, in which `*` stands for any characters.
    pub fn asset(&self, pattern: &str) -> Result<&Asset, CommandError> {
        let matching_assets: Vec<_> = self.matching_assets(pattern).collect();
        let tag = &self.tag;
        let reason = match matching_assets.as_slice() {
            [asset] => return Ok(asset),
            [] => match names(self.matching_assets("*")) {
                available_names if available_names.is_empty() => {
                    format!("release {tag} has no assets; upload {pattern} to it")
                }
                available_names => {
                    format!("release {tag} has no asset {pattern}, only {available_names}")
                }
            },
            assets => {
                let asset_names = names(assets.iter().copied());
                format!("{pattern} means several assets of release {tag}: {asset_names}")
            }
        };
        Err(CommandError::refused(reason))
    }

    /// Skips assets whose upload is incomplete.
    fn matching_assets(&self, pattern: &str) -> impl Iterator<Item = &Asset> {
        self.assets
            .iter()
            .filter(move |asset| asset.state == UPLOADED && matches(pattern, &asset.name))
    }
}

fn names<'a>(assets: impl Iterator<Item = &'a Asset>) -> String {
    assets.map(|asset| asset.name.as_str()).collect::<Vec<_>>().join(", ")
}

/// Returns whether a name fits a pattern, in which `*` stands for any characters.
fn matches(pattern: &str, name: &str) -> bool {
    let Some((prefix, remaining_pattern)) = pattern.split_once('*') else { return pattern == name };
    let Some(name) = name.strip_prefix(prefix) else { return false };
    (0..=name.len())
        .filter_map(|at| name.get(at..))
        .any(|suffix| matches(remaining_pattern, suffix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn release(names: &[(&str, &str)]) -> GithubRelease {
        let asset = |(name, state): &(&str, &str)| Asset {
            id: 1,
            name: (*name).to_owned(),
            size: 1,
            state: (*state).to_owned(),
            digest: None,
        };
        GithubRelease {
            tag: "v42".to_owned(),
            assets: names.iter().map(asset).collect(),
            draft: false,
            prerelease: false,
        }
    }

    #[test]
    fn a_pattern_finds_the_only_asset_that_fits() {
        let release = release(&[
            ("shop-42.tar.gz", UPLOADED),
            ("shop-42.tar.gz.sha256", UPLOADED),
            ("late.zip", "starter"),
        ]);
        assert_eq!(release.asset("shop-*.tar.gz").unwrap().name, "shop-42.tar.gz");
        assert_eq!(release.asset("shop-42.tar.gz").unwrap().name, "shop-42.tar.gz");
        let message = |pattern| release.asset(pattern).unwrap_err().message;
        assert!(message("shop-*").contains("several assets"), "{}", message("shop-*"));
        assert!(message("late.zip").ends_with("only shop-42.tar.gz, shop-42.tar.gz.sha256"));
        assert!(!release.has_asset("late.zip"), "an asset that is still uploaded");
    }

    #[test]
    fn tags_are_percent_encoded_in_urls() {
        assert_eq!(escaped("v1.0-rc_2"), "v1.0-rc_2");
        assert_eq!(escaped("tags/a#b?c"), "tags%2Fa%23b%3Fc");
    }
}
