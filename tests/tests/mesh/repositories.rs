//! Releases from git repositories.

use std::path::Path;
use std::process::Command;

use baton_tests::binaries::run;
use baton_tests::guide::exact_steps;
use baton_tests::mesh::TestMesh;

const GUIDE: &str = include_str!("../../steps/releases.txt");

fn git(repository: &Path, arguments: &[&str]) -> String {
    let mut git = Command::new("git");
    git.arg("-C").arg(repository).args(["-c", "user.name=Ann", "-c", "user.email=ann@example.org"]);
    run(git.args(arguments)).assert_code(0).stdout.trim().to_owned()
}

#[test]
fn a_tag_and_a_branch_are_deployed_and_every_release_names_its_commit() {
    let mesh = TestMesh::start(2, "1");
    let repository = mesh.release("v42", "");
    let repository = Path::new(&repository);
    git(repository, &["init", "--quiet", "--initial-branch=main"]);
    git(repository, &["add", "."]);
    git(repository, &["commit", "--quiet", "--message=First"]);
    git(repository, &["tag", "v42"]);
    let address = format!("git+file://{}", repository.display());
    // git finds this repository under both addresses of the guide.
    let config = format!(
        "[url \"file://{}\"]\ninsteadOf = https://github.com/acme/shop.git\ninsteadOf = ssh://git@git.example.org/shop\n",
        repository.display()
    );
    std::fs::write(mesh.dir().join(".gitconfig"), config).unwrap();
    let [deploy_tag, deploy_branch] = exact_steps(GUIDE, "From a repository");
    deploy_tag.run_in_mesh(&mesh).assert_code(0);
    mesh.assert_version("v42");

    std::fs::write(repository.join("VERSION"), "second").unwrap();
    git(repository, &["commit", "--quiet", "--all", "--message=Second"]);
    let commit = git(repository, &["rev-parse", "HEAD"]);
    deploy_branch.run_in_mesh(&mesh).assert_code(0);
    mesh.assert_version("second");
    let releases = mesh.json(1, "release list").unwrap();
    let versions: Vec<_> = releases.as_array().unwrap().iter().map(|it| &it["version"]).collect();
    assert_eq!(versions, ["v42", &commit[..12]]);
    assert_eq!(releases[1]["origin"]["commit"], commit);
    assert_eq!(releases[1]["origin"]["author"], "Ann");
    assert_eq!(releases[1]["files"], releases[0]["files"], "the history is no part of a release");

    let missing = mesh.cli(0, &["deploy", &format!("{address}#v9"), "-g", "web"]).assert_code(2);
    assert!(missing.stderr.contains("git cannot fetch v9"), "{}", missing.stderr);

    let definition = repository.join("baton.toml");
    let text = std::fs::read_to_string(&definition).unwrap();
    std::fs::write(&definition, format!("{text}\n[build]\ncommand = ['make']\n")).unwrap();
    git(repository, &["commit", "--quiet", "--all", "--message=Third"]);
    let unbuilt = mesh.cli(0, &["deploy", &format!("{address}#main"), "-g", "web"]).assert_code(2);
    assert!(unbuilt.stderr.contains("needs systemd"), "{}", unbuilt.stderr);
    let unbuilt = mesh.cli(0, &["release", "seed", &format!("{address}#main")]).assert_code(2);
    assert!(unbuilt.stderr.contains("Only `baton deploy` and"), "{}", unbuilt.stderr);
    mesh.assert_version("second");
}
