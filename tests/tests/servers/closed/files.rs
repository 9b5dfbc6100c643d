//! One rule closes the private files of static sites and of PHP sites.

use baton_tests::lab::LabImage;

const PRIVATE: &str = "dump.sql a/TLS.KEY config/database.yml backup.tar.gz site.zip error.log.1 composer.json a.php.bak a.PHP uploads/db.sqlite uploads/backup.zip";
const PUBLIC: &str =
    "kit.zip latest.yml Dockerfile.html .well-known/stellar.toml uploads/photos.zip";

#[test]
fn site_refuses_private_files_but_serves_downloads_uploads_and_open_paths() {
    let Some(lab) = super::start(LabImage::Applications, &["web1"], &[]) else { return };
    let web1 = &lab["web1"];
    web1.put_file("/root/shop/baton.toml", "service = 'shop'\n[files]\nopen = ['latest.yml']\n");
    web1.put_file("/root/shop/index.html", "<a href='/kit.zip'>Press kit</a>");
    let files = format!("{PRIVATE} {PUBLIC} config.php");
    web1.output(&format!("cd shop; for file in {files}; do mkdir -p $(dirname $file); echo '<?php // made-up' >$file; done"));
    for (kind, port) in [("static", 8000), ("php", 8100)] {
        let output = web1.output(&format!(
            "exec 2>&1; baton group create {kind} --servers web1 --port {port} --kind {kind} --persist uploads --yes >/dev/null &&
            baton group set {kind} --min-healthy 1s && baton deploy ./shop -g {kind} --version v1"
        ));
        assert!(output.contains("the site does not serve these private files: "), "{output}");
        let served = web1.output(&format!(
            "for file in {files}; do curl -s localhost:{port}/$file | grep -q made-up && echo $file; done | xargs"
        ));
        assert_eq!(served, PUBLIC, "{kind}");
    }
}
