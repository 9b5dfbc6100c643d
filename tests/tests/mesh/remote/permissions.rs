//! A remote key promotes and rolls back the rollouts that it started, through a server that has no
//! key itself.

use baton_tests::mesh::wait;

use super::{new_key, run_job, start_remote_mesh};

#[test]
fn a_key_promotes_and_rolls_back_its_own_rollouts_and_reads_logs() {
    let (mesh, address) = start_remote_mesh();
    let run_as_admin =
        |line: &str| mesh.cli(0, &Vec::from_iter(line.split(' '))).assert_code(0).stdout;
    let run_with_key =
        |key: &str, line: &str| run_job(key, &address, &Vec::from_iter(line.split(' ')));
    let assert_rejected = |key: &str, line: &str, reason: &str| {
        let stderr = run_with_key(key, line).assert_code(2).stderr;
        assert!(stderr.contains(reason), "{line}: {stderr}");
    };
    let ann = run_as_admin("key new ann --service web --deploy web --promote --logs");
    let (bob, operator) =
        (new_key(&mesh, "bob", "web", "web"), run_as_admin("key new carl --all-groups"));
    let deploy = |key: &str, version: &str, mode: &str| {
        run_with_key(key, &format!("deploy {} --version {version}", mesh.release(version, mode)))
    };
    mesh.deploy("v1");
    run_as_admin("group set web --stages 30,100 --soak 1s --gates approval");

    deploy(&ann, "v2", "").assert_code(4);
    assert!(
        run_with_key(&ann, "rollout show").assert_code(0).stdout.contains("awaits your approval")
    );
    assert_rejected(&bob, "rollout promote", "--deploy web --promote");
    assert_rejected(&bob, "rollback", "has not ordered");
    assert_rejected(&operator, "rollout abort -g web", "lacks the right");
    run_as_admin("rollout pause");
    assert_rejected(&ann, "rollout promote", "a person has paused");
    run_as_admin("rollout resume");
    run_with_key(&ann, "rollout show --wait").assert_code(4);
    run_with_key(&ann, "rollout promote").assert_code(0);
    run_with_key(&ann, "rollout show --wait").assert_code(0);
    mesh.assert_version("v2");
    let audit = run_as_admin("audit");
    assert!(audit.lines().any(|line| line.contains("ann") && line.contains("promot")), "{audit}");

    run_with_key(&ann, "rollback").assert_code(0);
    mesh.assert_version("v1");
    deploy(&bob, "v3", "").assert_code(4);
    run_with_key(&bob, "rollback").assert_code(0);
    mesh.assert_version("v1");

    deploy(&ann, "v4", "crash").assert_code(3);
    assert_rejected(&bob, "logs", "--deploy web --logs");
    let logs = run_with_key(&ann, "logs").assert_code(0);
    assert!(logs.stdout.contains("KeyError: DB_URL") && logs.stderr.is_empty(), "{logs:?}");
    run_as_admin("key remove ann");
    wait("the logs are closed", || {
        run_with_key(&ann, "logs").stderr.contains("was revoked").then_some(())
    });
}
