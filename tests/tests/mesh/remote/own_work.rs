//! A key that finishes its own rollouts, through a server that has no key itself.

use baton_tests::mesh::wait;

use super::{job, new_key, open_mesh};

#[test]
fn a_key_promotes_and_rolls_back_its_own_rollouts_and_reads_logs() {
    let (mesh, address) = open_mesh();
    let root = |line: &str| mesh.cli(0, &Vec::from_iter(line.split(' '))).code(0).stdout;
    let with = |key: &str, line: &str| job(key, &address, &Vec::from_iter(line.split(' ')));
    let refused = |key: &str, line: &str, why: &str| {
        let said = with(key, line).code(2).stderr;
        assert!(said.contains(why), "{line}: {said}");
    };
    let ann = root("key new ann --service web --deploy web --promote --logs");
    let (bob, operator) = (new_key(&mesh, "bob", "web", "web"), root("key new carl --all-groups"));
    let deploy = |key: &str, version: &str, mode: &str| {
        with(key, &format!("deploy {} --version {version}", mesh.release(version, mode)))
    };
    mesh.deploy("v1");
    root("group set web --stages 30,100 --soak 1s --gates approval");

    deploy(&ann, "v2", "").code(4);
    assert!(with(&ann, "rollout show").code(0).stdout.contains("awaits your approval"));
    refused(&bob, "rollout promote", "--deploy web --promote");
    refused(&bob, "rollback", "has not ordered");
    refused(&operator, "rollout abort -g web", "lacks the right");
    root("rollout pause");
    refused(&ann, "rollout promote", "a person has paused");
    root("rollout resume");
    with(&ann, "rollout show --wait").code(4);
    with(&ann, "rollout promote").code(0);
    with(&ann, "rollout show --wait").code(0);
    mesh.assert_version("v2");
    let audit = root("audit");
    assert!(audit.lines().any(|line| line.contains("ann") && line.contains("promot")), "{audit}");

    with(&ann, "rollback").code(0);
    mesh.assert_version("v1");
    deploy(&bob, "v3", "").code(4);
    with(&bob, "rollback").code(0);
    mesh.assert_version("v1");

    deploy(&ann, "v4", "crash").code(3);
    refused(&bob, "logs", "--deploy web --logs");
    let logs = with(&ann, "logs").code(0);
    assert!(logs.stdout.contains("KeyError: DB_URL") && logs.stderr.is_empty(), "{logs:?}");
    root("key remove ann");
    wait("the logs are closed", || with(&ann, "logs").stderr.contains("was revoked").then_some(()));
}
