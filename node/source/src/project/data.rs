//! Directories in which a plain process or PHP keeps data, by what the project declares for containers and for git.

use std::path::Path;

use super::declared::{Declared, joined};
use super::dependencies::Dependencies;
use super::files::{Project, is_plain};
use super::image::Candidate;
use super::proposal::Proposal;

/// Names of directories that git ignores because they hold data.
const NAMES: [&str; 9] =
    ["data", "var", "db", "storage", "uploads", "upload", "media", "attachments", "instance"];

/// Files that make a directory a part of the program.
const CODE: &str = "*.py *.js *.ts *.rb *.php *.go *.sql *.json";

/// Returns the place in the project of a path in its container, whose `WORKDIR` may be known.
fn in_project(project: &Project, volume: &str, workdir: Option<&str>) -> Option<String> {
    let below = workdir.and_then(|top| Path::new(volume).strip_prefix(top).ok()?.to_str());
    let ends = volume.match_indices('/').filter_map(|(at, _)| volume.get(at + 1..));
    // A volume at the top, such as /data, is only where a variable of the image leads the application.
    let existing = ends.skip(1).find(|end| !end.is_empty() && project.0.join(end).is_dir());
    joined("", below.or(existing)?).filter(|path| !path.is_empty())
}

/// Returns the directories that a line of a `.gitignore` shows to hold data.
fn ignored(project: &Project) -> Vec<String> {
    // The usual template for Python has `var`, `instance` and `media`, whether the project uses them or not.
    let has_database = Dependencies::of(project).sqlite_driver().is_some();
    let mut found = Vec::new();
    for file in project.find(".gitignore */.gitignore */*/.gitignore") {
        let (parent, text) =
            (file.trim_end_matches(".gitignore"), project.read(&file).unwrap_or_default());
        for line in
            text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('!'))
        {
            let Some(path) = joined(parent, line) else { continue };
            let parts = Vec::from_iter(path.split('/'));
            let Some(last) = parts.iter().position(|part| NAMES.contains(part)) else { continue };
            let directory = parts.get(..=last).unwrap_or_default().join("/");
            let has_code = CODE.split(' ').any(|name| {
                project.find(&format!("{directory}/{name}")).iter().any(|file| project.tracks(file))
            });
            if !has_code && (has_database || project.0.join(&directory).is_dir()) {
                found.push(directory);
            }
        }
    }
    found
}

impl Proposal {
    /// Adds the directories with data to `persist`, and names the volumes that have no place in the project.
    pub(super) fn find_data(
        &mut self,
        project: &Project,
        declared: &[Declared],
        image: Option<&Candidate>,
    ) {
        let workdir = image.and_then(|image| image.stage.directory.as_deref());
        let of_image = image
            .iter()
            .flat_map(|it| it.stage.volumes.iter().map(|path| (path, &it.build.dockerfile)));
        let of_files =
            declared.iter().flat_map(|it| it.volumes.iter().map(|path| (path, &it.file)));
        let mut found = Vec::new();
        for (volume, file) in of_image.chain(of_files) {
            match in_project(project, volume, workdir).filter(|_| !self.is_static()) {
                Some(path) => found.push((path, file.as_str())),
                None => self.unused.push(format!(
                    "the volume {volume} of {file}. If the service writes there, add that directory to --persist"
                )),
            }
        }
        found.extend(
            ignored(project)
                .into_iter()
                .filter(|_| !self.is_static())
                .map(|path| (path, ".gitignore")),
        );
        let mut kept = Vec::new();
        for (path, file) in found {
            let all = &mut self.all;
            let overlaps = |other: &String| {
                Path::new(other).starts_with(&path) || Path::new(&path).starts_with(other)
            };
            let is_settled =
                all.persist.iter().chain(&all.writable).chain(&all.assets).any(overlaps);
            if !is_settled && is_plain(&path) && !path.contains([' ', '=', '@', ':']) {
                kept.push(format!("{path} ({file})"));
                all.persist.push(path);
            }
        }
        if !kept.is_empty() {
            self.all.assumes.push(format!(
                "the application keeps data in {}, so --persist has that",
                kept.join(", ")
            ));
        } else if self.all.hides_data && self.all.persist.is_empty() {
            self.all
                .unknown
                .push("where the application writes. Add those paths to --persist".to_owned());
        }
    }
}
