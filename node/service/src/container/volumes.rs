//! Volumes in which the data of a group's containers outlasts a release.
//!
//! A release or an order chooses only the path inside the container. baton derives the name from that path and the group, and the engine
//! chooses the place on the server. So neither can reach a file of the server, or the data of another group.

use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;

use baton_api::text::list_paths;
use baton_files::image::ImageSettings;
use baton_files::image::files::{self, ImageEntry};
use baton_host::config::ContainerConfig;

/// Volumes of one image. Each takes a few calls of the engine before a start.
const VOLUMES_MAX: usize = 64;

/// Characters of the path that a name shows, and digits of the hash that tells paths apart.
const SHOWN_CHARS: usize = 40;
const HASH_DIGITS: usize = 12;

/// Volume that baton names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    /// Name in the engine.
    pub name: String,
    /// Place in the container.
    pub path: PathBuf,
    /// Whether only `persist` has this path. The image then gives it no owner.
    pub is_new_path: bool,
}

/// Paths of an image that are meant to outlast a release.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Volumes {
    /// Paths that get a volume.
    pub kept: Vec<Volume>,
    /// Paths that cannot be one.
    pub unsupported: Vec<PathBuf>,
}

/// Returns the beginning of the names of a group's volumes.
pub fn name_prefix(group: &GroupName) -> String {
    format!("baton-{group}__")
}

/// Returns the places in a container at which the server mounts something itself.
pub(crate) fn configured_mount_points(config: &ContainerConfig) -> Vec<PathBuf> {
    let of_volumes = config.volumes.iter().map(|it| mount_point_of(it));
    of_volumes
        .map(|it| files::absolute(it.as_ref()))
        .chain(mount_points_in_args(&config.arguments))
        .collect()
}

/// Returns whether a path of `persist` that the image lacks counts as a file, as shop.db does and conf.d does not.
pub(crate) fn looks_like_file(path: &Path) -> bool {
    path.extension().is_some_and(|it| it != "d")
}

fn mount_point_of(value: &str) -> &str {
    value.split(':').nth(1).unwrap_or(value)
}

/// Returns the places that options of `docker run` mount.
pub(crate) fn mount_points_in_args(args: &[String]) -> Vec<PathBuf> {
    let mount_point = |(at, arg): (usize, &String)| {
        let (option, value) = arg.split_once('=').or_else(|| Some((arg, args.get(at + 1)?)))?;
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
        let plain =
            |character: char| if character.is_ascii_alphanumeric() { character } else { '-' };
        let shown = String::from_iter(text.chars().skip(1).take(SHOWN_CHARS).map(plain));
        // No group has a slash in its name, and each path begins with one.
        let hash = blake3::hash(format!("{group}{text}").as_bytes()).to_hex();
        let name = format!(
            "{}{shown}-{}",
            name_prefix(group),
            hash.get(..HASH_DIGITS).unwrap_or_default()
        );
        Self { name, path, is_new_path }
    }
}

impl Volumes {
    /// Finds the volumes of the image in `tree`: each `VOLUME`, and the paths of `persist` in its working directory. The places that are
    /// `mounted` in another way stay as they are. Blocks.
    pub(crate) fn for_image(
        group: &GroupName,
        tree: &Path,
        persist: &[PathBuf],
        mounted: &[PathBuf],
    ) -> Result<Self, String> {
        let places = ImageSettings::load(tree)?;
        let declared = places.volumes();
        if declared.len() > VOLUMES_MAX {
            return Err(format!(
                "its image has {} volumes: at most {VOLUMES_MAX} are allowed",
                declared.len()
            ));
        }
        let named = persist.iter().map(|it| places.in_working_directory(it)).collect_set();
        // A further volume inside of another one would hide what that has kept so far.
        let is_covered = |path: &PathBuf| {
            declared.iter().chain(mounted).any(|it| path.starts_with(it))
                || named.iter().any(|it| it != path && path.starts_with(it))
        };
        let named = named.iter().filter(|it| !is_covered(it)).cloned().collect_set();
        let found = match named.is_empty() {
            true => Default::default(),
            false => files::list(tree, |it| named.contains(it))
                .map_err(|error| format!("its image cannot be read: {error}"))?,
        };
        let mut volumes = Self::default();
        for path in declared.iter().filter(|it| !mounted.contains(it)).chain(&named) {
            let is_new_path = named.contains(path) && !found.contains_key(path);
            let is_directory = found
                .get(path)
                .map_or(!is_new_path || !looks_like_file(path), |it| *it == ImageEntry::Directory);
            // After a colon, the engine would read options for the mount.
            let is_plain = path.to_str().is_some_and(|text| {
                !text.contains(|character: char| character == ':' || character.is_control())
            });
            match is_directory && is_plain {
                true => volumes.kept.push(Volume::new(group, path.clone(), is_new_path)),
                false => volumes.unsupported.push(path.clone()),
            }
        }
        Ok(volumes)
    }

    /// Returns the options for the engine.
    pub(super) fn options(&self) -> impl Iterator<Item = String> {
        self.kept.iter().map(|volume| format!("--volume={}:{}", volume.name, volume.path.display()))
    }

    /// Describes what the service will miss, if the image in `new` replaces that in `old`, which has the volumes `before`. Blocks.
    pub(crate) fn upgrade_warnings(
        &self,
        before: &Self,
        (old, new): (&Path, &Path),
    ) -> Vec<String> {
        let hidden = |Volume { name, path, .. }: &Volume| match files::changed_files(old, new, path)
        {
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
        let left = |Volume { name, path, .. }: &Volume| {
            format!(
                "this image has no volume at {}, so the service does not get what was written there last. That data stays in the volume {name}",
                path.display()
            )
        };
        let (staying, gone): (Vec<_>, Vec<_>) =
            before.kept.iter().partition(|old| self.kept.iter().any(|it| it.path == old.path));
        staying.into_iter().filter_map(hidden).chain(gone.into_iter().map(left)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_files::image::{config_file, layer, layer_files};

    /// Returns the files of a release whose image has the file `app/server` and the directory `app/conf.d`.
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

    /// A name that changes would leave all data behind.
    #[test]
    fn volume_name_is_stable_and_unique_per_group_and_path() {
        let name =
            |group: &str, path: &str| Volume::new(&group.parse().unwrap(), path.into(), false).name;
        assert_eq!(name("web", "/var/lib/app"), "baton-web__var-lib-app-acb9aba17e7e");
        assert_ne!(name("web", "/var/lib-app"), name("web", "/var/lib/app"));
        assert_ne!(name("web", "/__a"), name("web__", "/a"));
    }
}
