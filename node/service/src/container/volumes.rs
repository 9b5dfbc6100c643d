//! Named volumes, which keep the data of a group's containers across releases.
//!
//! A release or an operator command chooses only the path inside the container. baton derives the
//! volume's name from that path and the group, and the engine chooses the location on the host. So
//! neither a release nor a command can reach the server's files or another group's data.

use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;

use baton_api::text::list_paths;
use baton_files::image::ImageSettings;
use baton_files::image::files::{self, ImageEntry};
use baton_host::config::ContainerConfig;

/// Limit per image, because each volume costs a few engine calls before every start.
const VOLUMES_MAX: usize = 64;

/// A volume name has this many characters of the path, followed by hash digits that make it unique.
const PATH_CHARS_IN_NAME: usize = 40;
const HASH_DIGITS: usize = 12;

/// Named volume that baton manages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    /// Name in the engine.
    pub name: String,
    /// Mount point in the container.
    pub path: PathBuf,
    /// Whether the path comes from `persist` and is absent from the image, which therefore sets no
    /// owner for it.
    pub is_new_path: bool,
}

/// Paths of an image that should outlive a release.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Volumes {
    /// Paths that get a volume.
    pub kept: Vec<Volume>,
    /// Paths that cannot be mounted as a volume, such as files.
    pub unsupported: Vec<PathBuf>,
}

pub fn name_prefix(group: &GroupName) -> String {
    format!("baton-{group}__")
}

/// Returns the container paths at which the server's configuration already mounts something.
pub(crate) fn configured_mount_points(config: &ContainerConfig) -> Vec<PathBuf> {
    let volume_mount_points = config.volumes.iter().map(|it| mount_point_of(it));
    volume_mount_points
        .map(|it| files::absolute(it.as_ref()))
        .chain(mount_points_in_args(&config.arguments))
        .collect()
}

/// Guesses whether a `persist` path that is absent from the image is a file: `shop.db` is, and
/// `conf.d` is not.
pub fn looks_like_file(path: &Path) -> bool {
    path.extension().is_some_and(|it| it != "d")
}

fn mount_point_of(value: &str) -> &str {
    value.split(':').nth(1).unwrap_or(value)
}

/// Returns the mount points in the given `docker run` arguments.
pub(crate) fn mount_points_in_args(args: &[String]) -> Vec<PathBuf> {
    let mount_point = |(index, arg): (usize, &String)| {
        let (option, value) = arg.split_once('=').or_else(|| Some((arg, args.get(index + 1)?)))?;
        let mount_point = match option {
            "-v" | "--volume" => mount_point_of(value),
            "--tmpfs" => value.split(':').next()?,
            "--mount" => {
                let mut fields = value.split(',').filter_map(|it| it.split_once('='));
                fields.find(|(key, _)| matches!(*key, "target" | "dst" | "destination"))?.1
            }
            _ => return None,
        };
        Some(files::absolute(mount_point.as_ref()))
    };
    args.iter().enumerate().filter_map(mount_point).collect()
}

impl Volume {
    fn new(group: &GroupName, path: PathBuf, is_new_path: bool) -> Self {
        let text = path.to_string_lossy();
        let sanitize =
            |character: char| if character.is_ascii_alphanumeric() { character } else { '-' };
        let path_part =
            String::from_iter(text.chars().skip(1).take(PATH_CHARS_IN_NAME).map(sanitize));
        // The hash input is unambiguous: group names contain no slash, and every path starts with
        // one.
        let hash = blake3::hash(format!("{group}{text}").as_bytes()).to_hex();
        let name = format!(
            "{}{path_part}-{}",
            name_prefix(group),
            hash.get(..HASH_DIGITS).unwrap_or_default()
        );
        Self { name, path, is_new_path }
    }
}

impl Volumes {
    /// Finds the volumes for the image in `tree`: each `VOLUME`, and each `persist` path relative
    /// to its working directory. Skips the paths in `mount_points`, which are already mounted in
    /// another way. Does blocking I/O.
    pub(crate) fn for_image(
        group: &GroupName,
        tree: &Path,
        persist: &[PathBuf],
        mount_points: &[PathBuf],
    ) -> Result<Self, String> {
        let image_settings = ImageSettings::load(tree)?;
        let declared_volumes = image_settings.volumes();
        if declared_volumes.len() > VOLUMES_MAX {
            return Err(format!(
                "its image has {} volumes: at most {VOLUMES_MAX} are allowed",
                declared_volumes.len()
            ));
        }
        let persist_paths =
            persist.iter().map(|it| image_settings.in_working_directory(it)).collect_set();
        // A volume nested in another one would hide the data that the outer one already has at that
        // path.
        let is_covered = |path: &PathBuf| {
            declared_volumes.iter().chain(mount_points).any(|it| path.starts_with(it))
                || persist_paths.iter().any(|it| it != path && path.starts_with(it))
        };
        let persist_paths =
            persist_paths.iter().filter(|it| !is_covered(it)).cloned().collect_set();
        let image_entries = match persist_paths.is_empty() {
            true => Default::default(),
            false => files::list(tree, |it| persist_paths.contains(it))
                .map_err(|error| format!("its image cannot be read: {error}"))?,
        };
        let mut volumes = Self::default();
        for path in
            declared_volumes.iter().filter(|it| !mount_points.contains(it)).chain(&persist_paths)
        {
            let is_new_path = persist_paths.contains(path) && !image_entries.contains_key(path);
            let is_directory = image_entries
                .get(path)
                .map_or(!is_new_path || !looks_like_file(path), |it| *it == ImageEntry::Directory);
            // The engine would parse anything after a colon as mount options.
            let is_mountable_name = path.to_str().is_some_and(|text| {
                !text.contains(|character: char| character == ':' || character.is_control())
            });
            match is_directory && is_mountable_name {
                true => volumes.kept.push(Volume::new(group, path.clone(), is_new_path)),
                false => volumes.unsupported.push(path.clone()),
            }
        }
        Ok(volumes)
    }

    pub(super) fn options(&self) -> impl Iterator<Item = String> {
        self.kept.iter().map(|volume| format!("--volume={}:{}", volume.name, volume.path.display()))
    }

    /// Returns warnings about files that the service will not see once the image in `new_tree`
    /// replaces the image in `old_tree`. `old_volumes` are the old image's volumes. Does blocking
    /// I/O.
    pub(crate) fn upgrade_warnings(
        &self,
        old_volumes: &Self,
        (old_tree, new_tree): (&Path, &Path),
    ) -> Vec<String> {
        let hidden_files_warning = |Volume { name, path, .. }: &Volume| match files::changed_files(
            old_tree, new_tree, path,
        ) {
            Ok(changed) if changed.is_empty() => None,
            Ok(changed) => Some(format!(
                "the volume {name} hides files that this image has changed: {}. The service sees the old ones. Move such files out of {}",
                list_paths(&changed),
                path.display()
            )),
            Err(error) => Some(format!(
                "the volume {name} may hide files that this image has changed: {error}"
            )),
        };
        let dropped_volume_warning = |Volume { name, path, .. }: &Volume| {
            format!(
                "this image has no volume at {}, so the service does not get what was written there last. That data stays in the volume {name}",
                path.display()
            )
        };
        let (retained_volumes, dropped_volumes): (Vec<_>, Vec<_>) =
            old_volumes.kept.iter().partition(|old| self.kept.iter().any(|it| it.path == old.path));
        retained_volumes
            .into_iter()
            .filter_map(hidden_files_warning)
            .chain(dropped_volumes.into_iter().map(dropped_volume_warning))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_files::image::{config_file, layer, layer_files};

    /// Returns the files of a release whose image has the file `app/server` and the directory
    /// `app/conf.d`.
    fn image(config: &str) -> tempfile::TempDir {
        let (tree, mut archive) = (tempfile::tempdir().unwrap(), tar::Builder::new(Vec::new()));
        std::fs::create_dir(tree.path().join("image")).unwrap();
        std::fs::write(config_file(tree.path()), format!(r#"{{"config": {config}}}"#)).unwrap();
        archive.append_path_with_name(config_file(tree.path()), "app/server").unwrap();
        archive.append_dir("app/conf.d", tree.path()).unwrap();
        let [mut headers, mut contents] =
            layer_files(tree.path(), 0).map(|it| std::fs::File::create(it).unwrap());
        layer::split(&mut archive.into_inner().unwrap().as_slice(), &mut headers, &mut contents)
            .unwrap();
        tree
    }

    #[test]
    fn each_directory_gets_a_volume_unless_already_mounted() {
        let config = r#"{"WorkingDir": "/app", "Volumes": {"/data/": {}, "/own": {}, "/tmp": {}, "/etc:ro,z": {}, "/x/../app/media": {}}}"#;
        let tree = image(config);
        let persist = ["uploads", "uploads/big", "media/small", "server", "shop.db", "conf.d"]
            .map(PathBuf::from);
        let mounted = mount_points_in_args(
            &["--tmpfs=/tmp:size=1m", "--mount", "type=bind,src=/srv,dst=/own"].map(String::from),
        );
        let volumes =
            Volumes::for_image(&"web".parse().unwrap(), tree.path(), &persist, &mounted).unwrap();
        let kept = Vec::from_iter(
            volumes.kept.iter().map(|volume| (volume.path.to_str().unwrap(), volume.is_new_path)),
        );
        assert_eq!(
            kept,
            [
                ("/app/media", false),
                ("/data", false),
                ("/app/conf.d", false),
                ("/app/uploads", true)
            ]
        );
        assert_eq!(
            volumes.unsupported,
            ["/etc:ro,z", "/app/server", "/app/shop.db"].map(PathBuf::from)
        );
    }

    /// Changing the naming scheme would orphan all existing data.
    #[test]
    fn volume_name_is_stable_and_unique_per_group_and_path() {
        let name =
            |group: &str, path: &str| Volume::new(&group.parse().unwrap(), path.into(), false).name;
        assert_eq!(name("web", "/var/lib/app"), "baton-web__var-lib-app-acb9aba17e7e");
        assert_ne!(name("web", "/var/lib-app"), name("web", "/var/lib/app"));
        assert_ne!(name("web", "/__a"), name("web__", "/a"));
    }
}
