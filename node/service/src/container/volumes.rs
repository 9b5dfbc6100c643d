//! Volumes in which the data of a group's containers outlasts a release.
//!
//! A release or an order chooses only the path inside the container. baton derives the name from that path and the group, and the engine
//! chooses the place on the server. So neither can reach a file of the server, or the data of another group.

use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;

use baton_api::text::named;
use baton_files::image::Places;
use baton_files::image::files::{self, Entry};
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
    pub unkept: Vec<PathBuf>,
}

/// Returns the beginning of the names of a group's volumes.
pub fn prefix(group: &GroupName) -> String {
    format!("baton-{group}__")
}

/// Returns the places in a container at which the server mounts something itself.
pub(crate) fn of_server(config: &ContainerConfig) -> Vec<PathBuf> {
    let of_volumes = config.volumes.iter().map(|it| place_of_volume(it));
    of_volumes
        .map(|it| files::absolute(it.as_ref()))
        .chain(in_arguments(&config.arguments))
        .collect()
}

/// Returns whether a path of `persist` that the image lacks counts as a file, as shop.db does and conf.d does not.
pub(crate) fn looks_like_file(path: &Path) -> bool {
    path.extension().is_some_and(|it| it != "d")
}

fn place_of_volume(value: &str) -> &str {
    value.split(':').nth(1).unwrap_or(value)
}

/// Returns the places that options of `docker run` mount.
pub(crate) fn in_arguments(words: &[String]) -> Vec<PathBuf> {
    let place = |(at, word): (usize, &String)| {
        let (option, value) = word.split_once('=').or_else(|| Some((word, words.get(at + 1)?)))?;
        let place = match option {
            "-v" | "--volume" => place_of_volume(value),
            "--tmpfs" => value.split(':').next()?,
            "--mount" => {
                let mut fields = value.split(',').filter_map(|it| it.split_once('='));
                fields.find(|(key, _)| matches!(*key, "target" | "dst" | "destination"))?.1
            }
            _ => return None,
        };
        Some(files::absolute(place.as_ref()))
    };
    words.iter().enumerate().filter_map(place).collect()
}

impl Volume {
    fn new(group: &GroupName, path: PathBuf, is_new_path: bool) -> Self {
        let text = path.to_string_lossy();
        let plain = |it: char| if it.is_ascii_alphanumeric() { it } else { '-' };
        let shown = String::from_iter(text.chars().skip(1).take(SHOWN_CHARS).map(plain));
        // No group has a slash in its name, and each path begins with one.
        let hash = blake3::hash(format!("{group}{text}").as_bytes()).to_hex();
        let name =
            format!("{}{shown}-{}", prefix(group), hash.get(..HASH_DIGITS).unwrap_or_default());
        Self { name, path, is_new_path }
    }
}

impl Volumes {
    /// Finds the volumes of the image in `tree`: each `VOLUME`, and the paths of `persist` in its working directory. The places that are
    /// `mounted` in another way stay as they are. Blocks.
    pub(crate) fn of(
        group: &GroupName,
        tree: &Path,
        persist: &[PathBuf],
        mounted: &[PathBuf],
    ) -> Result<Self, String> {
        let places = Places::of(tree)?;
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
                .map_err(|it| format!("its image cannot be read: {it}"))?,
        };
        let mut volumes = Self::default();
        for path in declared.iter().filter(|it| !mounted.contains(it)).chain(&named) {
            let is_new_path = named.contains(path) && !found.contains_key(path);
            let is_directory = found
                .get(path)
                .map_or(!is_new_path || !looks_like_file(path), |it| *it == Entry::Directory);
            // After a colon, the engine would read options for the mount.
            let is_plain = path
                .to_str()
                .is_some_and(|it| !it.contains(|it: char| it == ':' || it.is_control()));
            match is_directory && is_plain {
                true => volumes.kept.push(Volume::new(group, path.clone(), is_new_path)),
                false => volumes.unkept.push(path.clone()),
            }
        }
        Ok(volumes)
    }

    /// Returns the options for the engine.
    pub(super) fn options(&self) -> impl Iterator<Item = String> {
        self.kept.iter().map(|it| format!("--volume={}:{}", it.name, it.path.display()))
    }

    /// Describes what the service will miss, if the image in `new` replaces that in `old`, which has the volumes `before`. Blocks.
    pub(crate) fn surprises(&self, before: &Self, (old, new): (&Path, &Path)) -> Vec<String> {
        let hidden = |Volume { name, path, .. }: &Volume| match files::changed(old, new, path) {
            Ok(changed) if changed.is_empty() => None,
            Ok(changed) => Some(format!(
                "the volume {name} hides files that this image has changed: {}. The service sees the old ones. Move such files out of {}",
                named(&changed),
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
    fn each_directory_gets_a_volume_unless_something_keeps_it_already() {
        let config = r#"{"WorkingDir": "/app", "Volumes": {"/data/": {}, "/own": {}, "/tmp": {}, "/etc:ro,z": {}, "/x/../app/media": {}}}"#;
        let tree = image(config);
        let persist = ["uploads", "uploads/big", "media/small", "server", "shop.db", "conf.d"]
            .map(PathBuf::from);
        let mounted = in_arguments(
            &["--tmpfs=/tmp:size=1m", "--mount", "type=bind,src=/srv,dst=/own"].map(String::from),
        );
        let volumes =
            Volumes::of(&"web".parse().unwrap(), tree.path(), &persist, &mounted).unwrap();
        let kept = Vec::from_iter(
            volumes.kept.iter().map(|it| (it.path.to_str().unwrap(), it.is_new_path)),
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
        assert_eq!(volumes.unkept, ["/etc:ro,z", "/app/server", "/app/shop.db"].map(PathBuf::from));
    }

    /// A name that changes would leave all data behind.
    #[test]
    fn the_name_of_a_volume_is_pinned_and_belongs_to_one_path_of_one_group() {
        let name =
            |group: &str, path: &str| Volume::new(&group.parse().unwrap(), path.into(), false).name;
        assert_eq!(name("web", "/var/lib/app"), "baton-web__var-lib-app-acb9aba17e7e");
        assert_ne!(name("web", "/var/lib-app"), name("web", "/var/lib/app"));
        assert_ne!(name("web", "/__a"), name("web__", "/a"));
    }
}
