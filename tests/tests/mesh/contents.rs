//! Checks on the contents of a release: files that cause a warning or a rejection, and a
//! `baton.toml` whose probe would reach the wrong port.

use baton_tests::binaries::{ExitOutput, find_installed, run};
use baton_tests::mesh::TestMesh;

/// Runs a script in the mesh's directory, with git isolated from this machine's configuration.
fn shell(mesh: &TestMesh, script: &str) -> ExitOutput {
    let config =
        "[user]\nname = Ann\nemail = ann@example.org\n[protocol \"file\"]\nallow = always\n";
    std::fs::write(mesh.dir().join(".gitconfig"), config).unwrap();
    run(mesh.shell(0, &format!("set -e; {script}")).env("GIT_CONFIG_NOSYSTEM", "1"))
}

#[test]
fn files_in_git_lfs_are_fetched_or_refused() {
    let Some(_) = find_installed("git-lfs") else { return };
    let mesh = TestMesh::start(1, "1");
    mesh.release("shop", "");
    let repositories = "commit() { git lfs install --local; git lfs track '*.png'; head -c 50000 /dev/urandom >logo.png; \
            git add .; git commit -m First; }
        mkdir theme; (cd theme; git init; commit)
        cd source-shop; git init; git -c filter.lfs.process='git-lfs filter-process' submodule add ../theme; commit";
    shell(&mesh, repositories).assert_code(0);
    let seed = |version: &str| {
        format!("baton release seed git+file://$PWD/source-shop --version {version}")
    };
    let same = "cmp files/logo.png source-shop/logo.png; cmp files/theme/logo.png theme/logo.png";
    shell(&mesh, &format!("{}; baton release get web@v1 --to files; {same}", seed("v1")))
        .assert_code(0);

    // The checkout of a CI job has only the pointers by default.
    let rejection =
        shell(&mesh, "git clone source-shop checkout; baton release seed checkout --version v2")
            .assert_code(2);
    assert!(rejection.stderr.contains("real files: logo.png. Run git lfs pull"), "{rejection:?}");
    shell(&mesh, "baton plan ./checkout -g web").assert_code(2);
    let text = "cd checkout; git rm -q theme; mv logo.png pointer.txt; git add .; git commit -m Test; baton release seed . --version v3";
    let warning = shell(&mesh, text).assert_code(0).stderr;
    assert!(warning.contains("pointers of Git LFS, and not their files: pointer.txt"), "{warning}");

    let package = "cd checkout; mkdir vendor; mv pointer.txt vendor/logo.png; baton release seed . --version v5";
    assert!(
        shell(&mesh, package).assert_code(0).stderr.contains("not their files: vendor/logo.png")
    );

    mesh.add_fake_command("git-lfs", "#!/bin/sh\nexit 127\n");
    let rejection = shell(&mesh, &seed("v4")).assert_code(2).stderr;
    assert!(
        rejection.contains("(logo.png, theme/logo.png)")
            && rejection.contains("apt install git-lfs"),
        "{rejection}"
    );
}

#[test]
fn seed_omits_nested_git_dirs_and_warns_about_untracked_env_files() {
    let mesh = TestMesh::start(1, "1");
    mesh.release("shop", "");
    let copy = "cd source-shop; git init; echo .env >.gitignore; touch .env .env.test; git add .; git commit -m First
        touch .env.local; git commit --allow-empty -m Second; git init themes/blue; touch themes/blue/style.css .env.example";
    shell(&mesh, copy).assert_code(0);
    let output = shell(&mesh, "baton release seed source-shop --version v1").assert_code(0);
    assert!(output.stdout.contains("left out, because git ignores them: .env\n"), "{output:?}");
    let stderr = output.stderr;
    assert!(
        stderr.contains("the release contains .env.local, which git does not track"),
        "{stderr}"
    );
    assert!(stderr.contains("themes/blue/.git"), "{stderr}");
    let files = shell(&mesh, "baton release get web@v1 --to files >&2; ls -A files/themes/blue")
        .assert_code(0);
    assert_eq!(files.stdout, "style.css\n");
    shell(&mesh, "test -e files/.env.test && test ! -e files/.env").assert_code(0);
    let plan = shell(&mesh, "baton plan ./source-shop -g web || true").stdout;
    assert!(plan.contains("warning: the release contains .env.local,"), "{plan}");

    let earlier = "cd source-shop; baton release seed . --version $(git rev-parse --short HEAD~)";
    let stderr = shell(&mesh, earlier).assert_code(2).stderr;
    assert!(stderr.contains("the version names the commit"), "{stderr}");
}

#[test]
fn a_probe_whose_port_is_no_number_is_refused_before_any_server_gets_it() {
    let mesh = TestMesh::start(1, "1");
    mesh.release("shop", "");
    let script =
        "sed -i '/^http/s/{port}/PORT/' source-shop/baton.toml; baton release seed source-shop";
    let rejection = shell(&mesh, script).assert_code(2).stderr;
    assert!(rejection.contains("\"$PORT\"") && rejection.contains("write ${port}"), "{rejection}");
}

#[test]
fn generated_version_does_not_collide_with_existing_releases() {
    let mesh = TestMesh::start(1, "1");
    mesh.release("shop", "");
    // Occupy every version that the clock could generate in the next seconds.
    let script = "now=$(date +%s); for n in $(seq 0 9); do baton release seed source-shop --version t$((now + n)); done >&2
        echo new >source-shop/page; version=$(baton release seed source-shop | grep -om 1 't[0-9]\\{10\\}' | head -n 1)
        baton release get web@$version --to files >&2; cat files/page";
    assert_eq!(shell(&mesh, script).assert_code(0).stdout, "new\n");
}
