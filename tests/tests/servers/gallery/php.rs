//! PHP: WordPress, Laravel and DokuWiki, each behind nginx on `web1` and behind Apache on `web2`.

use baton_tests::client::LoadClient;
use baton_tests::guide::steps;
use baton_tests::lab::{Lab, LabServer};

use super::{BAD_VERSION, GalleryApp, start, web_servers};

const GUIDE: &str = include_str!("../../../steps/applications/php.txt");

/// Starts the servers, with nginx on `web1` and Apache on `web2`. PHP-FPM's unit gets the name that
/// the guide uses, whatever the version of Debian.
fn start_web_servers() -> Option<Lab> {
    let lab = start()?;
    lab["web1"].output(
        "systemctl cat php8.2-fpm || ln -s /lib/systemd/system/php*-fpm.service /etc/systemd/system/php8.2-fpm.service
        systemctl daemon-reload && systemctl start nginx",
    );
    lab["web2"].output("systemctl start apache2");
    Some(lab)
}

/// Follows the section of an application, and those of both web servers.
fn set_up(lab: &Lab, application: &str) {
    for section in [application, "nginx with PHP-FPM", "Apache"] {
        steps(GUIDE, section).iter().for_each(|step| step.follow(lab, 0));
    }
}

/// Copies Debian's WordPress into the layout of the upstream archive. A plugin adds the version to
/// the login page.
const WORDPRESS: &str = "cp -rL /usr/share/wordpress shop && cd shop && rm wp-config.php && mkdir wp-content/mu-plugins && chmod -R a+rX .";

const WP_CONFIG: &str = "<?php
define('DB_HOST', 'lb1'); define('DB_NAME', 'shop'); define('DB_USER', 'shop'); define('DB_PASSWORD', 'secret');
define('WP_HOME', 'http://' . $_SERVER['HTTP_HOST']); define('WP_SITEURL', WP_HOME);
define('WP_HTTP_BLOCK_EXTERNAL', true); define('DISABLE_WP_CRON', true); define('DISALLOW_FILE_MODS', true);
$table_prefix = 'wp_';
if (!defined('ABSPATH')) define('ABSPATH', __DIR__ . '/');
require_once ABSPATH . 'wp-settings.php';";

const WP_INSTALL: &str = "-d 'weblog_title=Shop&user_name=ann&admin_password=pw&admin_password2=pw&pw_weak=on&admin_email=ann@shop.example' \
    $AT/wp-admin/install.php?step=2";

/// Uploads a text through WordPress's own interface, and returns the path at which it is served.
fn upload(site: &GalleryApp, server: &LabServer, name: &str) -> String {
    let member = |key, value| format!("<member><name>{key}</name><value>{value}</value></member>");
    let file = member("name", name)
        + &member("type", "text/plain")
        + &member("bits", "<base64>Y2F0</base64>");
    let values = ["1", "ann", "pw", &format!("<struct>{file}</struct>")];
    let values = values.map(|value| format!("<param><value>{value}</value></param>")).concat();
    let call = format!(
        "<methodCall><methodName>wp.uploadFile</methodName><params>{values}</params></methodCall>"
    );
    let response = site.curl(server, &format!("-d '{call}' $AT/xmlrpc.php"));
    let (_, address) = response.rsplit_once("http://shop.example").expect(&response);
    address.split('<').next().unwrap().to_owned()
}

#[test]
fn a_running_wordpress_keeps_its_uploads_and_fails_no_request() {
    let Some(lab) = start_web_servers() else { return };
    let edit = |server: &LabServer, version: &str| {
        let error = if version == BAD_VERSION { "no_such_function();" } else { "" };
        let plugin =
            format!("<?php {error} add_action('login_footer', fn () => print 'shop {version}');");
        server.put_file("/root/shop/wp-content/mu-plugins/version.php", plugin);
        server.put_file("/root/shop/version.txt", format!("shop {version}"));
    };
    let site = GalleryApp {
        guide: GUIDE,
        port: 80,
        edit,
        page: "/wp-login.php",
        file: "/version.txt",
        upload: None,
        is_drained: false,
    };
    // The database is in memory: on the disk that all labs share, its syncs can hold up every
    // request for seconds.
    lab["lb1"].output(
        "sed -i /^bind-address/d /etc/mysql/mariadb.conf.d/50-server.cnf \
        && cp -a /var/lib/mysql /dev/shm && mount --bind /dev/shm/mysql /var/lib/mysql && systemctl start mariadb \
        && mariadb -e \"create database shop; grant all on shop.* to shop identified by 'secret'\"",
    );
    for server in web_servers(&lab) {
        server.output(WORDPRESS);
        server.put_file("/root/shop/wp-config.php", WP_CONFIG);
        edit(server, "v0");
        server.output("cp -r shop /var/www/shop && chown -R www-data: /var/www/shop");
    }
    edit(&lab["web1"], "v1");
    set_up(&lab, "WordPress");
    assert!(site.curl(&lab["web1"], WP_INSTALL).contains("Success"));
    let old: Vec<_> = web_servers(&lab).iter().map(|it| upload(&site, it, "old.txt")).collect();

    let load =
        |server: &LabServer| LoadClient::browse_at((server.address, 80).into(), site.page, 2);
    let clients: Vec<_> = web_servers(&lab).iter().map(load).collect();
    // `baton new` has made `closed` of a plugin's `.htaccess`, and the web server is not baton's.
    lab["web1"].wait_for("baton group set web --intended public-files:own-site");
    let output = site.deploy_first_version(&lab);
    assert!(output.contains("left out: wp-config.php"), "{output}");
    for served in clients.into_iter().map(|it| it.finish_after(20)) {
        assert_eq!(served.failed, 0, "{served:?}");
    }
    let new: Vec<_> = web_servers(&lab).iter().map(|it| upload(&site, it, "new.txt")).collect();

    site.check_bad_release_update_and_rollback(&lab, 5);
    for (at, server) in web_servers(&lab).iter().enumerate() {
        assert_eq!(site.curl(server, &format!("$AT{} $AT{}", old[at], new[at])), "catcat");
        assert!(site.curl(server, "$AT/").contains("Hello world"));
        server.output("! grep -r secret /var/lib/baton/releases --include wp-config.php");
    }
}

/// Files of a small application around Debian's Laravel. Its job writes a note and the version of
/// the worker into the database.
const LARAVEL: [(&str, &str); 11] = [
    ("bootstrap/app.php", "<?php require 'Illuminate/autoload.php'; require __DIR__ . '/../app/Jobs/Note.php';
        $app = new Illuminate\\Foundation\\Application(dirname(__DIR__));
        $app->singleton('Illuminate\\Contracts\\Http\\Kernel', 'Illuminate\\Foundation\\Http\\Kernel');
        $app->singleton('Illuminate\\Contracts\\Console\\Kernel', 'Illuminate\\Foundation\\Console\\Kernel');
        $app->singleton('Illuminate\\Contracts\\Debug\\ExceptionHandler', 'Illuminate\\Foundation\\Exceptions\\Handler');
        $app->booted(fn () => require __DIR__ . '/../routes/web.php');
        return $app;"),
    ("artisan", "<?php $app = require __DIR__ . '/bootstrap/app.php';
        exit($app->make('Illuminate\\Contracts\\Console\\Kernel')->handle(new Symfony\\Component\\Console\\Input\\ArgvInput, new Symfony\\Component\\Console\\Output\\ConsoleOutput));"),
    ("public/index.php", "<?php $app = require __DIR__ . '/../bootstrap/app.php';
        $app->make('Illuminate\\Contracts\\Http\\Kernel')->handle(Illuminate\\Http\\Request::capture())->send();"),
    ("public/.htaccess", "RewriteEngine On\nRewriteCond %{REQUEST_FILENAME} !-f\nRewriteRule ^ index.php [L]\n"),
    ("config/app.php", "<?php return ['name' => env('APP_NAME'), 'env' => 'production', 'providers' => array_map(fn ($it) => \"Illuminate\\\\{$it}ServiceProvider\", [
        'Bus\\Bus', 'Cache\\Cache', 'Database\\Database', 'Filesystem\\Filesystem', 'Foundation\\Providers\\ConsoleSupport', 'Queue\\Queue',
        'Translation\\Translation', 'View\\View'])];"),
    ("config/database.php", "<?php return ['default' => env('DB_CONNECTION', 'sqlite'), 'migrations' => 'migrations',
        'connections' => ['sqlite' => ['driver' => 'sqlite', 'database' => database_path('database.sqlite'), 'prefix' => '']]];"),
    ("config/queue.php", "<?php return ['default' => 'database', 'failed' => ['driver' => 'null'],
        'connections' => ['database' => ['driver' => 'database', 'table' => 'jobs', 'queue' => 'default']]];"),
    ("config/cache.php", "<?php return ['default' => 'file', 'stores' => ['file' => ['driver' => 'file', 'path' => storage_path('cache')]]];"),
    ("config/view.php", "<?php return ['paths' => [], 'compiled' => storage_path()];"),
    ("database/migrations/2020_01_01_000000_jobs.php", "<?php return new class extends Illuminate\\Database\\Migrations\\Migration { function up() {
        app('db')->statement('create table jobs (id integer primary key, queue, payload, attempts int, reserved_at int, available_at int, created_at int)'); } };"),
    (".env.example", "DB_CONNECTION=sqlite\n"),
];

#[test]
fn laravel_migrates_each_database_restarts_its_worker_and_fails_no_request() {
    let Some(lab) = start_web_servers() else { return };
    let web1 = &lab["web1"];
    LARAVEL.iter().for_each(|(path, text)| web1.put_file(&format!("/root/shop/{path}"), text));
    let edit = |server: &LabServer, version: &str| {
        let error = if version == BAD_VERSION { "no_such_function()" } else { "''" };
        let routes = format!(
            "<?php app('router')->post('/note', fn () => app('queue')->push(new Note));
            app('router')->any('/{{any?}}', fn () => config('app.name') . ' {version}' . {error});"
        );
        let job = format!(
            "<?php class Note {{ function handle() {{ file_put_contents(storage_path('app/public/note'), 'cat {version}'); }} }}"
        );
        server.put_file("/root/shop/routes/web.php", routes);
        server.put_file("/root/shop/app/Jobs/Note.php", job);
        server.put_file("/root/shop/public/version.txt", format!("shop {version}"));
    };
    let site = GalleryApp {
        guide: GUIDE,
        port: 80,
        edit,
        page: "/cart",
        file: "/version.txt",
        upload: None,
        is_drained: false,
    };
    edit(web1, "v1");
    web1.output("cd shop && mkdir -p bootstrap/cache storage/app/public && touch database/database.sqlite && php artisan storage:link");
    for server in web_servers(&lab) {
        server.put_file("/var/www/shop/.env", "APP_NAME=shop\n");
    }
    set_up(&lab, "Laravel");
    let public = "sed -i 's|/var/www/shop|&/public|'";
    web1.output(&format!("{public} /etc/nginx/sites-enabled/shop && systemctl reload nginx"));
    lab["web2"].output(&format!(
        "{public} /etc/apache2/sites-enabled/shop.conf && systemctl reload apache2"
    ));

    let assert_worker = |version: &str| {
        for server in web_servers(&lab) {
            server.output("rm -f /var/www/shop/storage/app/public/note");
            site.curl(server, "-X POST $AT/note");
            server.wait_for("curl -sf localhost/storage/note");
            assert_eq!(site.curl(server, "$AT/storage/note"), format!("cat {version}"));
        }
    };
    site.deploy_first_version(&lab);
    assert_worker("v1");
    site.check_bad_release_update_and_rollback(&lab, 10);
    assert_worker("v1");
    web1.output("baton deploy ./shop -g web");
    assert_worker("v2");

    // The site's user plants a symlink among its caches, which root must not follow.
    web1.put_file("/root/private/key", "secret");
    web1.output("cd -P /var/www/shop/bootstrap/cache && sudo -u www-data ln -s $PWD/../../../../../root/private planted");
    assert!(web1.output("baton unadopt -g web 2>&1").contains("these workers have stopped"));
    web1.output("! test -L /var/www/shop && cd /var/www/shop && ! test -L bootstrap/cache && ! find . -name key | grep . && ! pgrep -f queue:[w]ork");
    assert_eq!(site.curl(web1, "$AT/cart"), "shop v2");
}

/// Copies Debian's DokuWiki into the layout of the upstream archive.
const DOKUWIKI: &str = "cp -rL /usr/share/dokuwiki shop && cd shop && rm -rf inc/preload.php conf data \
    && cp -rL /etc/dokuwiki conf && cp -rL /var/lib/dokuwiki/data data && chmod -R a+rX . && cp doku.php ..";

#[test]
fn dokuwiki_fails_no_request() {
    let Some(lab) = start_web_servers() else { return };
    lab["web1"].output(DOKUWIKI);
    let edit = |server: &LabServer, version: &str| {
        let settings =
            format!("<?php $conf['title'] = 'shop {version}'; $conf['savedir'] = './data';");
        server.put_file("/root/shop/conf/local.php", settings);
        server.put_file("/root/shop/version.txt", format!("shop {version}"));
        let error = if version == BAD_VERSION { "syntax error here" } else { "" };
        server.output(&format!("(cat doku.php; echo {error}) >shop/doku.php"));
    };
    let site = GalleryApp {
        guide: GUIDE,
        port: 80,
        edit,
        page: "/doku.php",
        file: "/version.txt",
        upload: Some((
            "-d 'id=note&do=save&wikitext=cat' $AT/doku.php",
            "/doku.php?id=note\\&do=export_raw",
        )),
        is_drained: false,
    };
    edit(&lab["web1"], "v1");
    set_up(&lab, "Another application");
    site.deploy_first_version(&lab);
    site.check_bad_release_update_and_rollback(&lab, 10);
    // As cron would run it.
    lab["web2"].output("sudo -u www-data php /var/www/shop/bin/dwpage.php checkout note /tmp/note && grep cat /tmp/note");
}

#[test]
fn php_fpm_reload_drops_the_old_code_and_fails_no_request_of_another_site() {
    let Some(lab) = start() else { return };
    let web1 = &lab["web1"];
    let php = "location ~ \\.php$ { include snippets/fastcgi-php.conf; fastcgi_pass unix:/run/php/php-fpm.sock; }";
    let sites = format!(
        "server {{ listen 81; root /var/www/shop; {php} }}\nserver {{ listen 82; root /var/www/blog; {php} }}"
    );
    web1.put_file("/etc/nginx/sites-enabled/sites", sites);
    web1.put_file(
        "/var/www/blog/slow.php",
        "<?php for ($i = 0; $i < 20; $i++) usleep(10000); echo 'blog';",
    );
    let unit = web1.output("basename /lib/systemd/system/php*-fpm.service");
    let group = format!("[groups.web]\ndirectory = '/var/www/shop'\nreload = ['{unit}']\n");
    web1.put_file("/etc/baton/node.toml", group);
    web1.output("sed -i 's/^;process_control_timeout.*/process_control_timeout = 20s/' /etc/php/*/fpm/php-fpm.conf");
    web1.output(&format!("systemctl restart {unit} nginx baton"));
    web1.wait_for("baton group set web --min-healthy 2s");
    web1.put_file("/root/shop/baton.toml", "service = 'shop'\n[files]");
    let client = LoadClient::browse_at((web1.address, 82).into(), "/slow.php", 10);
    for version in ["v1", "v2", "v3", "v4"] {
        web1.put_file("/root/shop/index.php", format!("<?php echo '{version}';"));
        web1.output(&format!("baton deploy ./shop -g web --version {version}"));
        assert_eq!(web1.output("curl -sf 'web1:81/index.php?[1-9]'"), version.repeat(9));
    }
    let served = client.finish_after(50);
    eprintln!("{served:?}");
    assert_eq!(served.failed, 0, "{served:?}");

    let rejection = web1
        .shell(&format!("baton adopt {unit} -g blog --directory /var/www/blog --port 80"))
        .assert_code(2)
        .stderr;
    assert!(
        rejection.contains("does not listen at port 80") && rejection.contains("[files]"),
        "{rejection}"
    );
}
