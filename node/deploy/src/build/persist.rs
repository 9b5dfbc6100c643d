//! Gives a build an empty directory for each path of `persist`, because many applications open their
//! log or their database as soon as they are loaded.

use std::path::Path;

use baton_files::access::FileAccess;
use baton_service::directory::persist::may_be_file;

use super::install_cache::is_inside;

/// Creates the missing directories. A path with a dot in its name may be a file, and gets only its
/// parents, as does one that is a file in `served`, the directory of the service.
pub(super) fn create_directories<'a>(
    checkout: &Path,
    served: &Path,
    paths: impl Iterator<Item = &'a Path>,
) {
    for path in paths.filter(|path| path.is_relative()) {
        let may_be_file = may_be_file(path) || served.join(path).is_file();
        let directories = Vec::from_iter(path.ancestors().skip(usize::from(may_be_file)));
        for directory in directories.into_iter().rev().filter(|it| is_inside(checkout, it)) {
            // This fails if the sources have the path already.
            let _ = FileAccess::Public.create_new_directory(checkout.join(directory));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_inside_the_checkout_are_made() {
        let (checkout, served) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (checkout, served) = (checkout.path(), served.path());
        std::os::unix::fs::symlink(served, checkout.join("link")).unwrap();
        std::fs::write(served.join("counter"), "").unwrap();
        let paths = ["var/log", "data/shop.db", ".env", "counter", "link/uploads"];
        create_directories(checkout, served, paths.map(Path::new).into_iter());
        assert!(checkout.join("var/log").is_dir() && checkout.join("data").is_dir());
        assert!(paths[1..].iter().all(|path| !checkout.join(path).is_dir()));
    }
}
