//! Tests of which `.htaccess` rules become entries of `closed`, and which are reported instead.

use super::*;

/// Returns the entries for `closed`, and the reason and line number of each gap.
fn review_files(
    root: &str,
    files: &[(&str, &str)],
) -> (Vec<String>, Vec<(UncoveredReason, usize)>) {
    let directory = tempfile::tempdir().unwrap();
    for (path, text) in files {
        let path = directory.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    let paths = Vec::from_iter(files.iter().map(|(path, _)| PathBuf::from(path)));
    let HtaccessReview { closed_paths: closed, uncovered_rules: gaps } =
        review(directory.path(), root, &paths);
    (closed, gaps.into_iter().map(|gap| (gap.reason, gap.line.number)).collect())
}

/// Reviews a project with one `.htaccess` at its top.
fn review_rules(rules: &str) -> (Vec<String>, Vec<(UncoveredReason, usize)>) {
    let files =
        ["index.php", "drafts/plan.txt", "drafts/old/a.txt", "css/site.css"].map(|path| (path, ""));
    review_files("", &[&[(".htaccess", rules)], files.as_slice()].concat())
}

#[test]
fn denied_directories_and_extensions_are_closed() {
    let top = "RewriteRule ^/?(\\.git|bin|vendor|cache)/ - [F]\nRewriteCond %{HTTP_HOST} x\nRewriteRule ^js - [F]\n\
               <FilesMatch \"\\.ya?ml$\">\n Require all denied\n</FilesMatch>\n<Limit PUT>\nDeny from all\n</Limit>";
    let files = [
        (".htaccess", top),
        ("temp/.htaccess", "<IfModule mod_authz_core.c>\r\nRequire all denied\r\n</IfModule>"),
        ("temp/inner/.htaccess", "Deny from all"),
        ("bin/update.sh", ""),
        ("vendor/a/b.php", ""),
        ("js/app.js", ""),
        ("js/build.yml", ""),
        ("index.php", ""),
    ];
    let (closed, gaps) = review_files("", &files);
    assert_eq!(closed, ["**/*.yaml", "**/*.yml", "bin", "cache", "temp", "vendor"]);
    assert_eq!(gaps, [(UncoveredReason::Conditional, 3), (UncoveredReason::Conditional, 8)]);
}

#[test]
fn each_way_to_hide_a_directory_closes_it() {
    for rules in [
        "RewriteRule ^drafts/ index.php [L]",
        "RewriteRule ^drafts/(.*) /index.php?page=$1 [L,QSA]",
        "RewriteRule \"^drafts/(.*)$\" index.php/$1",
        "rewriterule ^DRAFTS/ error [R=301, NC]",
        "RewriteRule ^drafts/ - [gone]",
        "RewriteRule ^drafts/ \\\n  - [R=404,L]",
        "RewriteCond %{REQUEST_URI} ^/other/ [OR]\nRewriteCond %{REQUEST_URI} ^/drafts/\nRewriteRule .* - [F]",
        "RewriteCond %{REQUEST_FILENAME} -f\nRewriteRule ^drafts/ index.php [L]",
        "RedirectMatch 404 ^/drafts/",
        "Redirect 403 /drafts",
        "\u{feff}RewriteRule ^drafts/ - [F]",
        "RewriteRule (^|/)\\.(?!well-known\\/) index.php [L]\nRewriteRule ^drafts/(.*) index.php [L]",
    ] {
        assert_eq!(review_rules(rules), (vec!["drafts".to_owned()], vec![]), "{rules}");
    }
}

#[test]
fn front_controller_closes_only_the_files_that_apache_does_not_send() {
    let usual = "RewriteCond %{REQUEST_FILENAME} !-f\nRewriteCond %{REQUEST_FILENAME} !-d\nRewriteRule . /index.php [L]";
    let early = "RewriteCond %{REQUEST_FILENAME} -f\nRewriteRule ^ - [L]\nRewriteRule ^ %{ENV:BASE}/index.php [L]";
    assert_eq!(review_rules(usual), (vec![], vec![]));
    assert_eq!(review_rules(early), (vec![], vec![]));
    let listed = "RewriteCond $1 !^(index\\.php|css)\nRewriteRule ^(.*)$ /index.php/$1 [L]";
    assert_eq!(review_rules(listed).0, ["drafts"]);
}

#[test]
fn uncovered_rules_are_reported_with_a_reason() {
    for (rules, gap) in [
        ("RewriteRule ^drafts/(?!public/) index.php [L]", (UncoveredReason::Unreadable, 1)),
        (
            "RewriteCond %{REMOTE_ADDR} !^10\\.\nRewriteRule ^drafts/ - [F]",
            (UncoveredReason::Conditional, 2),
        ),
        ("RewriteRule ^drafts/.*\\.txt$ - [F]", (UncoveredReason::FutureFiles, 1)),
        ("<Files secret.ini>\nDeny from all\n</Files>", (UncoveredReason::FutureFiles, 1)),
        ("AuthType Basic\nRequire valid-user", (UncoveredReason::WholeSite, 2)),
        ("RewriteRule ^api/ index.php [L]", (UncoveredReason::NoProtection, 1)),
        ("RewriteRule ^old/(.*) /new/$1 [R=301]", (UncoveredReason::NoProtection, 1)),
        ("RewriteRule ^css/(.*)$ min.php?f=$1 [L]", (UncoveredReason::Script, 1)),
        ("RewriteRule ^(.*)$ css/$1 [L]", (UncoveredReason::OtherRoot, 1)),
        ("Header set X-Frame-Options DENY", (UncoveredReason::NoProtection, 1)),
    ] {
        assert_eq!(review_rules(rules).1, [gap], "{rules}");
    }
    assert!(review_rules("RewriteRule ^api/ index.php [L]").0.is_empty());
}

#[test]
fn restricted_directory_is_closed_and_reported() {
    for (rules, number) in [
        ("AuthType Basic\nRequire valid-user", 2),
        ("Order deny,allow\nDeny from all\nAllow from 10.0.0.1", 3),
    ] {
        let found = review_files(
            "",
            &[("index.php", ""), ("admin/.htaccess", rules), ("admin/index.php", "")],
        );
        assert_eq!(
            found,
            (vec!["admin".to_owned()], vec![(UncoveredReason::Restriction, number)]),
            "{rules}"
        );
    }
}

#[test]
fn partly_allowed_directory_closes_only_its_denied_files() {
    let rules = "Order allow,deny\n<FilesMatch \"\\.webp$\">\nAllow from all\n</FilesMatch>";
    let found =
        review_files("", &[("index.php", ""), ("theme/.htaccess", rules), ("theme/page.twig", "")]);
    assert_eq!(
        found,
        (vec!["theme/page.twig".to_owned()], vec![(UncoveredReason::FutureFiles, 1)])
    );
}

#[test]
fn rules_above_the_root_do_not_close_the_site() {
    for rules in ["Require all denied", "RewriteRule .* public/index.php [L]"] {
        let found = review_files(
            "public",
            &[(".htaccess", rules), ("public/index.php", ""), ("public/a.css", "")],
        );
        assert_eq!(found, (vec![], vec![]), "{rules}");
    }
}

#[test]
fn directories_that_a_rule_names_are_closed_before_they_exist() {
    assert_eq!(review_rules("RewriteRule ^(drafts|data)/ index.php [L]").0, ["data", "drafts"]);
    assert_eq!(
        review_rules("RewriteRule ^content/(pages|tmp)/.*$ - [R=404,L]").0,
        ["content/pages", "content/tmp"]
    );
}

#[test]
fn many_closed_files_collapse_into_their_directory() {
    let classes = Vec::from_iter((0..100).map(|number| format!("system/src/{number}/a.php")));
    let mut files = vec![
        (".htaccess", "RewriteRule ^system/.*\\.php$ - [F]"),
        ("index.php", ""),
        ("system/a.css", ""),
    ];
    files.extend(classes.iter().map(|path| (path.as_str(), "")));
    assert_eq!(review_files("", &files).0, ["system/src"]);
}
