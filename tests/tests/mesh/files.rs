//! Releases of files only, on servers without systemd.

use baton_tests::mesh::{Mesh, wait};
use baton_tests::programs::run;

#[test]
fn a_site_is_switched_with_the_assets_of_both_releases_and_keeps_its_uploads() {
    let mut mesh = Mesh::start(2, "1");
    for at in 0..2 {
        let directory = mesh.dir().join(format!("www{at}"));
        mesh.add_config(
            at,
            &format!("[groups.site]\ndirectory = {directory:?}\npersist = ['uploads']\n"),
        );
    }
    let shell = |script: &str| run(&mut mesh.shell(0, &format!("set -e; {script}"))).code(0).stdout;
    let deploy = |version: &str| {
        shell(&format!(
            "rm -rf site/assets; mkdir -p site/assets; printf {version} | tee site/index.html >site/assets/{version}.css
            [ -e site/baton.toml ] || baton new site
            baton deploy ./site -g site --version {version}"
        ))
    };
    shell("baton group set site --min-healthy 1s");
    wait("both members", || {
        shell("baton group show site -o json").contains("\"members\":2").then_some(())
    });
    deploy("v1");
    shell("printf cat >www1/uploads/photo");
    deploy("v2");
    let served =
        || shell("cat www0/index.html www1/index.html www0/assets/* www1/uploads/photo; ls www0/");
    assert_eq!(served(), "v2v2v1v2catassets\nindex.html\nuploads\n");
    shell("baton rollback -g site");
    assert_eq!(served(), "v1v1v1v2catassets\nindex.html\nuploads\n");
}

#[test]
fn only_the_built_files_of_a_site_are_published_with_the_definition_of_its_project() {
    let mut mesh = Mesh::start(1, "1");
    let directory = mesh.dir().join("www");
    mesh.add_config(0, &format!("[groups.site]\ndirectory = {directory:?}\n"));
    let shell = |script: &str| run(&mut mesh.shell(0, &format!("set -e; {script}")));
    shell(
        r#"mkdir -p site/dist; printf built >site/dist/index.html
        echo '{"scripts": {"build": "vite build"}}' >site/package.json; baton new site
        baton group set site --min-healthy 1s --allow-downtime"#,
    )
    .code(0);
    let refusal = shell("baton deploy ./site -g site").code(2).stderr;
    assert!(refusal.contains("would publish the sources"), "{refusal}");
    shell("baton deploy ./site/dist -g site").code(0);
    assert_eq!(shell("ls www/; cat www/*").code(0).stdout, "index.html\nbuilt");
}
