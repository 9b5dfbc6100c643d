//! Finds the members of an npm, pnpm, Yarn or uv workspace, and adapts a proposal to one member.

use std::path::Path;

use serde_json::Value;

use super::catalog::ProposalKind;
use super::files::Project;
use super::proposal::ServiceProposal;

/// Number of ancestor directories that are searched for a workspace root.
const DEPTH_MAX: usize = 4;

/// Returns the directories of the members, if the project is a workspace.
pub(super) fn members(project: &Project) -> Vec<String> {
    let read = |file| project.read_whole(file).unwrap_or_default();
    let files: [(Option<Value>, &[&str]); 3] = [
        (serde_saphyr::from_str(&read("pnpm-workspace.yaml")).ok(), &["/packages"]),
        (
            serde_json::from_str(&read("package.json")).ok(),
            &["/workspaces", "/workspaces/packages"],
        ),
        (toml::from_str(&read("pyproject.toml")).ok(), &["/tool/uv/workspace/members"]),
    ];
    let lists = files.iter().flat_map(|(file, keys)| {
        keys.iter().filter_map(move |it| file.as_ref()?.pointer(it)?.as_array())
    });
    let patterns = lists
        .flatten()
        .filter_map(Value::as_str)
        .filter(|pattern| !pattern.starts_with(['!', '/']) && !pattern.contains(".."));
    let patterns = patterns.map(|pattern| pattern.trim_start_matches("./").trim_end_matches('/'));
    let mut member_dirs = Vec::from_iter(
        patterns
            .flat_map(|pattern| [pattern.replace("**", "*"), pattern.replace("**", "*/*")])
            .flat_map(|it| project.find(&it)),
    );
    member_dirs.retain(|it| it != "." && project.has_manifest(it));
    member_dirs.sort();
    member_dirs.dedup();
    member_dirs
}

/// Returns the directory's path from the workspace root, if it is a workspace member.
pub(super) fn member_path(directory: &Path) -> Option<String> {
    directory.ancestors().skip(1).take(DEPTH_MAX).find_map(|root| {
        let relative_path = directory.strip_prefix(root).ok()?.to_str()?;
        members(&Project::standalone(root)).into_iter().find(|it| it == relative_path)
    })
}

impl ServiceProposal {
    /// Makes a member's paths and commands relative to the workspace root. `root` is the path from
    /// the member to there.
    pub(super) fn rebase_on_workspace_root(&mut self, member: &str, root: &str, is_hoisted: bool) {
        let merged = &mut self.merged;
        merged.build.insert(0, format!("cd {member}"));
        self.root = Some(root.to_owned());
        merged.assumes.push(format!("the build gets the whole workspace, with its lock file. The paths in baton.toml begin at its top, {root}"));
        let prefix_with_member = |path: &mut String| *path = format!("{member}/{path}");
        if let Some(output) = &mut merged.output {
            return prefix_with_member(output);
        }
        merged
            .assets
            .iter_mut()
            .chain(&mut merged.writable)
            .chain(&mut merged.persist)
            .for_each(prefix_with_member);
        merged
            .exclude
            .iter_mut()
            .filter(|it| it.starts_with('/'))
            .for_each(|it| it.insert_str(0, &format!("/{member}")));
        for command in merged
            .run
            .iter_mut()
            .chain(merged.tasks.values_mut())
            .chain(merged.workers.values_mut())
            .chain(merged.jobs.values_mut())
        {
            // npm and Yarn hoist the packages of all members to the workspace root.
            let hoisted_command = is_hoisted
                .then(|| command.replace("node_modules/", &format!("{root}/node_modules/")));
            *command = format!("env -C {member} {}", hoisted_command.as_ref().unwrap_or(command));
        }
        merged.warns.extend((merged.kind == Some(ProposalKind::Files)).then(|| {
            format!("the release has the whole workspace. Set output under [build] to {member}")
        }));
    }
}
