//! The files that are no part of a site, although they lie in its root: keys, dumps, databases,
//! backups, logs, configuration and the source of scripts. They are known by their names.
//!
//! A `*` in a pattern stands for any text, and a pattern has at most two. Patterns are in lower
//! case, and match any case.

use crate::site::matches_lowercase;

/// Patterns of archives. One in a release is usually a backup, but users upload them to share them.
pub const ARCHIVES: &str = "*.zip *.tar *.tar.* *.tgz *.7z *.rar";

/// Patterns of pages that a server runs, and whose source is never meant for visitors.
pub const SERVER_PAGES: &str =
    "*.php *.php.* *.php3 *.php4 *.php5 *.php7 *.php8 *.phps *.phtml *.asp *.aspx *.jsp *.cgi";

/// Patterns of all other private files.
pub const SECRETS: &str = "\
    *.key *.pem *.p12 *.pfx *.ppk *.jks *.keystore *.kdbx id_rsa* id_dsa* id_ecdsa* id_ed25519* *htpasswd \
    *secret*.json *credentials*.json *service-account*.json *service_account*.json *serviceaccount*.json auth.json appsettings*.json *.tfstate* *.tfvars \
    *.sql *.sql.* *.dump *.dump.* *.pgdump *.db *.db-* *.db.* *.sqlite* *.mdb *.rdb \
    *.bak *.backup *.old *.orig *.save *.swp *~ *.dist *.wpress *backup*.zip *backup*.tar *backup*.tar.gz *backup*.tar.xz *backup*.tar.zst *backup*.tgz \
    *.log *.log.* *error_log *access_log \
    *.env *.env.* *.ini *.conf *.config *.cfg *.toml *.yml *.yaml *.neon *.properties \
    composer.json composer.lock package.json package-lock.json yarn.lock phpunit.xml gemfile gemfile.lock \
    dockerfile dockerfile.* makefile procfile jenkinsfile vagrantfile \
    *.inc *.phar *.twig *.erb *.py *.pyc *.rb *.pl *.sh";

/// Patterns that win over the others, as for the page `dockerfile.html` or the script
/// `mode.sql.js`.
pub const PUBLIC: &str = "\
    *.html *.htm *.css *.js *.mjs *.map *.wasm *.png *.jpg *.jpeg *.gif *.svg *.webp *.avif *.ico *.woff2 *.pdf \
    openapi*.y*ml swagger*.y*ml";

/// Directory whose files are public by definition (RFC 8615).
pub const WELL_KNOWN: &str = ".well-known";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrivateFile {
    Archive,
    ServerPage,
    Secret,
}

impl PrivateFile {
    /// Returns `None` for a path that a site may serve.
    pub fn classify(path: &str) -> Option<Self> {
        let name = path.rsplit('/').next().unwrap_or(path).to_ascii_lowercase();
        let is_in = |patterns: &str| patterns.split(' ').any(|it| matches_lowercase(it, &name));
        if is_in(PUBLIC) || path.split('/').any(|part| part == WELL_KNOWN) {
            return None;
        }
        let classes =
            [(SERVER_PAGES, Self::ServerPage), (SECRETS, Self::Secret), (ARCHIVES, Self::Archive)];
        classes.into_iter().find(|(patterns, _)| is_in(patterns)).map(|(_, class)| class)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_tell_private_files_from_those_of_a_site() {
        for (class, paths) in [
            (
                Some(PrivateFile::Secret),
                "a/TLS.KEY dump.sql.gz db.sqlite3-wal error.log.1 config/database.yml \
                 backup.tar.gz a.html~",
            ),
            (Some(PrivateFile::ServerPage), "config.php config.php.bak"),
            (Some(PrivateFile::Archive), "site.zip app-1.0.tar.gz"),
            (
                None,
                "Dockerfile.html mode.sql.js app.js.gz data.json ca.crt openapi.yaml \
                 .well-known/stellar.toml logs/a.txt",
            ),
        ] {
            for path in paths.split(' ') {
                assert_eq!(PrivateFile::classify(path), class, "{path}");
            }
        }
    }
}
