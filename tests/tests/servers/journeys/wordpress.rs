//! Debian's WordPress, as `docs/guide/sites.md` says.

use baton_tests::browser::BrowserAction::{Attach, Click, Download, Fill, Open, See};
use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;

use super::{Database, Journey, run_on_laptop};

const WORDPRESS: &str =
    "--no-install-recommends wordpress wordpress-theme-twentytwentythree nginx-light php-cgi";

/// The last two settings are there because a lab has no internet.
const CONFIG: &str = "<?php
define('DB_HOST', 'laptop'); define('DB_NAME', 'shop'); define('DB_USER', 'shop'); define('DB_PASSWORD', getenv('DB_PASSWORD'));
define('WP_HTTP_BLOCK_EXTERNAL', true); define('DISABLE_WP_CRON', true);
$table_prefix = 'wp_';
require_once ABSPATH . 'wp-settings.php';";

fn put_project(lab: &Lab) -> bool {
    lab[LAPTOP].output(&format!(
        "apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y {WORDPRESS}"
    ));
    lab[LAPTOP].put_in_project("wp-config.php", CONFIG);
    run_on_laptop(
        lab,
        "tar -chC /usr/share/wordpress --exclude ./wp-config.php --exclude ./.htaccess . | tar -x && git init -q && git add wp-config.php",
        0,
    );
    true
}

#[test]
#[rustfmt::skip]
fn wordpress_works_through_an_update_and_a_rollback() {
    Journey {
        packages: &[WORDPRESS, "nginx php-fpm php-cli php-curl php-gd php-intl php-mbstring php-mysql php-pgsql php-sqlite3 php-xml php-zip"],
        database: Database::Maria,
        project: put_project,
        after_new: "echo 'status = [200, 302]' >>baton.toml",
        after_deploy: "sed -i '$d' baton.toml && curl -sSf https://shop.example/wp-admin/install.php?step=2 \
            -d 'weblog_title=Shop&user_name=ann&admin_password=pw&admin_password2=pw&pw_weak=on&admin_email=ann@shop.example' | grep Success",
        uploads: Some("wp-content/uploads"),
        first_actions: &[
            Open("/wp-admin/media-new.php?browser-uploader"), Fill("#user_login", "ann"), Fill("#user_pass", "pw"), Click("#wp-submit"),
            See("Upload New Media"), Attach("#async-upload"), Click("#html-upload"), See("Media Library"),
        ],
        repeated_actions: &[
            Open("/?attachment=cat"), Download("a[href$='cat.txt']"),
            Open("/wp-admin/options-reading.php"), Fill("#posts_per_page", "7"), Click("#submit"), See("Settings saved"),
        ],
        update: ("mkdir wp-content/mu-plugins && echo '<?php add_filter(\"login_message\", fn() => \"second edition\");' >wp-content/mu-plugins/edition.php", "/wp-login.php"),
    }
    .run();
}
