//! Default size of the largest request body, as nginx and PHP spell it.

/// The limit in megabytes. It is a macro, because `concat!` takes only literals. Changing it needs
/// a migration: an existing preset (a config snippet that baton creates) with the old size would
/// count as edited by the admin.
macro_rules! megabytes {
    () => {
        100
    };
}

pub const DIRECTIVE: &str = concat!("client_max_body_size ", megabytes!(), "m;");

/// Preset snippet of a PHP site.
pub const SITE_SNIPPET: &str = concat!("client_max_body_size ", megabytes!(), "m;\n");

/// Preset snippet of a balancer.
pub const BALANCER_SNIPPET: &str = concat!(
    "# Files *.conf in this directory are for the block server, and *.location for its location.\n",
    "client_max_body_size ",
    megabytes!(),
    "m;\n"
);

/// Value of `upload_max_filesize` and `post_max_size`.
pub const PHP_SIZE: &str = concat!(megabytes!(), "M");
