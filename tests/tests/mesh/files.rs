//! Releases that consist only of files, such as static sites, on servers without systemd.

use baton_tests::binaries::run;
use baton_tests::mesh::{TestMesh, wait};

#[test]
fn site_switch_keeps_previous_assets_and_uploads() {
    let mut mesh = TestMesh::start(2, "1");
    for at in 0..2 {
        let directory = mesh.dir().join(format!("www{at}"));
        mesh.add_config(
            at,
            &format!("[groups.site]\ndirectory = {directory:?}\npersist = ['uploads']\n"),
        );
    }
    let shell =
        |script: &str| run(&mut mesh.shell(0, &format!("set -e; {script}"))).assert_code(0).stdout;
    shell("baton group set site --separate-files");
    let deploy = |version: &str| {
        shell(&format!(
            "rm -rf site/assets; mkdir -p site/assets; printf {version} | tee site/index.html >site/assets/{version}.css
            [ -e site/baton.toml ] || (baton new site; sed -i '/^.ready/,$d' site/baton.toml)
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
fn site_publishes_only_built_files_using_the_projects_config() {
    let mut mesh = TestMesh::start(1, "1");
    let directory = mesh.dir().join("www");
    mesh.add_config(0, &format!("[groups.site]\ndirectory = {directory:?}\n"));
    wait("the daemon has joined its group", || mesh.json(0, "group show site"));
    let shell = |script: &str| run(&mut mesh.shell(0, &format!("set -e; {script}")));
    shell(
        r#"mkdir -p site/dist; printf built >site/dist/index.html
        echo '{"scripts": {"build": "vite build"}}' >site/package.json; baton new site; sed -i '/^.ready/,$d' site/baton.toml
        baton group set site --min-healthy 1s --allow-downtime"#,
    )
    .assert_code(0);
    let rejection = shell("baton deploy ./site -g site").assert_code(2).stderr;
    assert!(rejection.contains("would publish the sources"), "{rejection}");
    shell("baton deploy ./site/dist -g site").assert_code(0);
    assert_eq!(shell("ls www/; cat www/*").assert_code(0).stdout, "index.html\nbuilt");
}

/// Starts a mesh in which each node has these groups, each with the directory `NAME-NUMBER`.
fn with_sites(nodes: usize, groups: &[&str]) -> TestMesh {
    let mut mesh = TestMesh::start(nodes, "1");
    for at in 0..nodes {
        let table = |name: &&str| {
            let directory = mesh.dir().join(format!("{name}-{at}"));
            format!("[groups.{name}]\ndirectory = {directory:?}\n")
        };
        mesh.add_config(at, &groups.iter().map(table).collect::<String>());
    }
    for group in groups {
        let members = || mesh.json(0, &format!("group show {group}")).map(|it| it.to_string());
        wait("all members", || {
            members().filter(|json| json.contains(&format!("\"members\":{nodes}")))
        });
        mesh.cli(0, &["group", "set", group, "--min-healthy", "1s"]).assert_code(0);
    }
    mesh
}

fn shell(mesh: &TestMesh, script: &str) -> String {
    run(&mut mesh.shell(0, &format!("set -e; {{ {script}; }} 2>&1"))).assert_code(0).stdout
}

/// Deploys a site whose probe passes while the file `GROUP-is-up` exists, or the release has a file
/// `up`.
fn deploy(mesh: &TestMesh, group: &str, version: &str, more: &str) -> String {
    let up = mesh.dir().join(format!("{group}-is-up"));
    let ready = format!(
        "[ready]\ncommand = ['sh', '-c', 'test -e {} -o -e up']\ninterval = '200ms'",
        up.display()
    );
    std::fs::create_dir_all(mesh.dir().join(group)).unwrap();
    let definition = format!("service = '{group}'\nassets = ['assets']\n[files]\n{ready}\n{more}");
    std::fs::write(mesh.dir().join(group).join("baton.toml"), definition).unwrap();
    shell(
        mesh,
        &format!(
            "mkdir -p {group}/assets; printf {version} | tee {group}/index.html >{group}/assets/{version}.js
            baton deploy ./{group} -g {group} --version {version}"
        ),
    )
}

#[test]
fn the_only_server_of_a_site_switches_its_files_and_its_worker_without_downtime() {
    let mesh = with_sites(1, &["shop"]);
    shell(
        &mesh,
        "touch shop-is-up; mkdir -p shop-0/assets shop/public; printf old >shop-0/assets/old.js; ln -s $PWD/shop/index.html shop/public/link",
    );
    shell(
        &mesh,
        "cd shop-0/assets; mkdir closed; touch old.php closed/.htaccess closed/invoice.pdf",
    );
    let seen = mesh.dir().join("seen");
    let worker = format!(
        "[[worker]]\nname = 'queue'\ncommand = ['sh', '-c', 'cat index.html >{}; exec sleep 300']",
        seen.display()
    );
    let first = deploy(&mesh, "shop", "v1", &worker);
    assert_eq!(shell(&mesh, "cat shop-0/assets/old.js seen"), "oldv1");
    assert_eq!(shell(&mesh, "ls shop-0/assets"), "old.js\nv1.js\n");
    let output = first + &deploy(&mesh, "shop", "v2", &worker);
    assert_eq!(shell(&mesh, "rm -r shop; cat shop-0/public/link seen"), "v2v2");
    let output = output + &shell(&mesh, "baton rollback -g shop");
    assert_eq!(shell(&mesh, "cat shop-0/public/link seen"), "v1v1");
    assert!(["downtime", "restart", "blocked"].iter().all(|it| !output.contains(it)), "{output}");
}

#[test]
fn down_site_blocks_neither_other_sites_nor_its_next_release() {
    let mesh = with_sites(2, &["shop", "blog"]);
    shell(&mesh, "touch shop-is-up blog-is-up");
    deploy(&mesh, "shop", "v1", "");
    deploy(&mesh, "blog", "v1", "");
    shell(&mesh, "rm blog-is-up");
    wait("the blog is down", || {
        let status = mesh.cli(0, &["status"]).stdout;
        (status.lines().filter(|line| line.contains("blog") && line.contains("not ready")).count()
            > 0)
        .then_some(())
    });
    let output = deploy(&mesh, "shop", "v2", "");
    assert!(output.contains("done: 2 of 2 on v2"), "{output}");
    shell(&mesh, "touch blog/up");
    deploy(&mesh, "blog", "v2", "");
    assert_eq!(shell(&mesh, "cat shop-?/index.html blog-?/index.html"), "v2v2v2v2");
}

#[test]
fn status_reports_a_modified_file_until_it_is_restored() {
    let mut mesh = with_sites(1, &["site"]);
    shell(
        &mesh,
        "mkdir site; printf sound >site/index.html; baton new site; sed -i '/^.ready/,$d' site/baton.toml
        baton group set site --allow-downtime; baton deploy ./site -g site
        chmod u+w site-0/index.html; printf wrong >site-0/index.html",
    );
    // This starts a pass of the daily scrub, which repairs no edit.
    let socket = mesh.data_dir(0).join("baton.sock");
    shell(
        &mesh,
        &format!("curl -fsX POST --unix-socket {} http://baton/v1/scrub", socket.display()),
    );
    let is_named = |mesh: &TestMesh, command: &str| {
        mesh.cli(0, &[command]).stdout.contains("site-0/index.html differs from its release")
    };
    wait("the problem", || is_named(&mesh, "status").then_some(()));

    // Restart the daemon. Unlike `status`, `doctor` always checks again.
    mesh.add_config(0, "");
    mesh.settle();
    shell(&mesh, "printf worse >site-0/index.html");
    assert!(is_named(&mesh, "doctor"));

    shell(&mesh, "baton restart -g site");
    assert_eq!(shell(&mesh, "cat site-0/index.html"), "sound");
    assert!(!is_named(&mesh, "doctor"));
}
