//! Reads the PHP version and extensions that a `composer.json` requires.

use std::collections::BTreeSet;
use std::path::Path;

use baton_base::collect::CollectTree as _;
use baton_spec::runtime::is_package_name;
use serde_json::Value;

use crate::project::{Project, satisfies_range};

/// Extensions that every PHP installation on Debian includes.
const BUILT_IN_EXTENSIONS: &str = "calendar core ctype date exif ffi fileinfo filter ftp gettext hash iconv json libxml openssl pcntl pcre pdo phar posix \
    random readline reflection session shmop sockets sodium spl standard sysvmsg sysvsem sysvshm tokenizer zlib zend-opcache opcache";

/// Debian packages, each with the extensions that it provides under a different name.
const PACKAGES: [(&str, &str); 4] = [
    ("xml", "dom simplexml xmlreader xmlwriter xsl"),
    ("mysql", "mysqli mysqlnd pdo_mysql"),
    ("pgsql", "pdo_pgsql"),
    ("sqlite3", "pdo_sqlite"),
];

#[derive(Debug, Default)]
pub struct PhpRequirements {
    /// Version constraint for PHP, in Composer's syntax.
    pub php: Option<String>,
    /// Debian packages that provide the required extensions.
    pub packages: BTreeSet<String>,
}

impl PhpRequirements {
    /// Reads `composer.json` in `directory`. Without that file, there are no requirements.
    pub fn read(directory: &Path) -> Self {
        let file = Project::standalone(directory).read_structured("composer.json");
        let requirements = file.get("require").and_then(Value::as_object).into_iter().flatten();
        let extensions = requirements.filter_map(|(name, _)| name.strip_prefix("ext-"));
        let list_contains =
            |list: &str, name: &str| list.split_whitespace().any(|entry| entry == name);
        let packages = extensions
            .map(str::to_ascii_lowercase)
            .filter(|name| !list_contains(BUILT_IN_EXTENSIONS, name));
        let packages = packages.map(|name| {
            let package = PACKAGES.iter().find(|(_, list)| list_contains(list, &name));
            format!("php-{}", package.map_or(name.as_str(), |(package, _)| package))
        });
        let php = file.pointer("/require/php").and_then(Value::as_str);
        Self {
            php: php.filter(|range| !range.contains(char::is_control)).map(str::to_owned),
            packages: packages.filter(|package| is_package_name(package)).collect_set(),
        }
    }

    /// Returns whether the project runs with a version such as `8.2`.
    pub fn accepts(&self, version: &str) -> bool {
        // In Composer, `~8.1` also allows 8.2, as `~>` does in Bundler.
        self.php.as_ref().is_none_or(|range| satisfies_range(version, &range.replace('~', "~>")))
    }
}
