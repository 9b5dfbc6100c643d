//! Default size of the largest request body, as nginx and PHP spell it.

/// A macro, because `concat!` takes only literals. A preset with another size would count as edited
/// by the admin, so a change of the size needs a migration.
macro_rules! megabytes {
    () => {
        100
    };
}

pub const DIRECTIVE: &str = concat!("client_max_body_size ", megabytes!(), "m;");

/// Preset snippet of a PHP site.
pub const SITE_SNIPPET: &str = concat!("client_max_body_size ", megabytes!(), "m;\n");

/// Preset snippet of a balancer.
pub const DOMAIN_SNIPPET: &str = concat!(
    "# Files *.conf in this directory are for the block server, and *.location for its location.\n",
    "client_max_body_size ",
    megabytes!(),
    "m;\n"
);

/// Value of `upload_max_filesize` and `post_max_size`.
pub const PHP_SIZE: &str = concat!(megabytes!(), "M");
