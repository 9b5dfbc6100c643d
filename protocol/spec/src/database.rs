//! Tells from a service's variables what kind of database it has. That needs no knowledge of its
//! framework.

/// A variable with one of these words in its name may describe the database.
const SUBJECTS: [&str; 8] =
    ["DATABASE", "DB", "POSTGRES", "POSTGRESQL", "MYSQL", "MONGO", "MONGODB", "SQLITE"];

const SQLITE_EXTENSIONS: [&str; 3] = [".db", ".sqlite", ".sqlite3"];

/// Where a service keeps its database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DatabaseAddress {
    /// A SQLite file, with its path if the variable names one.
    File(Option<String>),
    /// A database server.
    Network,
}

/// Returns whether a variable of this name may hold the address of the production database.
pub fn is_address_name(name: &str) -> bool {
    let has_word = |words: &[&str]| name.split('_').any(|word| words.contains(&word));
    let kinds = ["URL", "URI", "DSN", "HOST", "SERVER", "PATH", "FILE", "CONNECTION"];
    has_word(&SUBJECTS)
        && has_word(&kinds)
        && !has_word(&["TEST", "SHADOW", "DEV", "BACKUP", "PASSWORD"])
}

impl DatabaseAddress {
    /// Returns the address that counts among these variables, with the name of its variable. A URL
    /// goes before a host, because examples often have both.
    pub fn find<'a>(
        variables: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Option<(&'a str, Self)> {
        let addresses = variables.into_iter().filter(|(name, _)| is_address_name(name));
        let addresses =
            addresses.filter_map(|(name, value)| Some((name, Self::parse(name, value.trim())?)));
        addresses.min_by_key(|(name, _)| (*name != "DATABASE_URL", is_host_name(name)))
    }

    fn parse(name: &str, value: &str) -> Option<Self> {
        let value = value.strip_prefix("jdbc:").unwrap_or(value);
        let value = value.split('?').next().unwrap_or(value);
        let (scheme, rest) = value.split_once(':').unwrap_or((value, ""));
        let path = if scheme.starts_with("sqlite") {
            // SQLAlchemy and Django write a relative path after three slashes, and a full one after
            // four.
            rest.strip_prefix("///").or(rest.strip_prefix("//")).unwrap_or(rest)
        } else if scheme == "file" {
            rest.strip_prefix("//").unwrap_or(rest)
        } else if rest.starts_with("//") || (is_host_name(name) && !value.is_empty()) {
            return Some(Self::Network);
        } else {
            Some(value)
                .filter(|it| SQLITE_EXTENSIONS.iter().any(|extension| it.ends_with(extension)))?
        };
        let path = path.trim_start_matches("./");
        (!path.contains(":memory:"))
            .then(|| Self::File((!path.is_empty()).then(|| path.to_owned())))
    }
}

fn is_host_name(name: &str) -> bool {
    name.ends_with("_HOST") || name.ends_with("_SERVER")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(lines: &str) -> Option<DatabaseAddress> {
        DatabaseAddress::find(lines.split(' ').map(|it| it.split_once('=').unwrap())).map(|it| it.1)
    }

    #[test]
    fn addresses_of_sqlite_are_files() {
        for (line, path) in [
            ("DATABASE_URL=file:local.db", "local.db"),
            ("DATABASE_URL=file:./data/dev.db?connection_limit=1", "data/dev.db"),
            ("DATABASE_URL=file:///var/shop.db", "/var/shop.db"),
            ("DATABASE_URL=sqlite:///db.sqlite3", "db.sqlite3"),
            ("SQLALCHEMY_DATABASE_URI=sqlite+aiosqlite:////data/app.db", "/data/app.db"),
            ("DATABASE_URL=sqlite3:storage/shop.sqlite3 DB_HOST=db", "storage/shop.sqlite3"),
            ("DB_FILE_NAME=shop.db", "shop.db"),
        ] {
            assert_eq!(find(line), Some(DatabaseAddress::File(Some(path.to_owned()))), "{line}");
        }
        assert_eq!(
            find("DB_CONNECTION=sqlite DB_HOST=127.0.0.1"),
            Some(DatabaseAddress::File(None))
        );
    }

    #[test]
    fn addresses_of_servers_are_on_the_network() {
        for line in [
            "DATABASE_URL=postgres://ann:hush@db/shop.db TEST_DATABASE_URL=file:test.db",
            "DB_CONNECTION=mysql DB_HOST=db",
            "POSTGRES_SERVER=db",
            "TURSO_DATABASE_URL=libsql://shop.example",
        ] {
            assert_eq!(find(line), Some(DatabaseAddress::Network), "{line}");
        }
    }

    #[test]
    fn other_values_say_nothing() {
        for line in [
            "DATABASE_URL=",
            "DATABASE_URL=sqlite://:memory:",
            "REDIS_URL=redis://cache",
            "DB_HOST=",
        ] {
            assert_eq!(find(line), None, "{line}");
        }
    }
}
