//! Servers with real-world quirks, such as identical host names and logins that print text, and a
//! project with several meshes.

use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::package::debian_package;

use super::assert_contains_all;
use crate::groups::run_on_laptop;

#[test]
fn project_tracks_two_meshes_despite_identical_host_names_and_noisy_logins() {
    let Some(lab) = Lab::start([LAPTOP, "web1", "web2", "web3", "stage"]) else { return };
    lab.set_up_laptop(&debian_package());
    for server in ["web1", "web2", "web3"] {
        lab[server].output("echo 127.0.1.1 debian >>/etc/hosts && hostname debian && sed -i '1i printf hello; echo world >&2' /home/dev/.bashrc && echo 'Defaults log_input' >/etc/sudoers.d/log");
    }
    run_on_laptop(
        &lab,
        "baton init acme --with dev@web1,dev@web2 && baton group create web --servers web1,web2 --port 8000",
        0,
    );
    run_on_laptop(&lab, "baton status -o json 2>&1 | python3 -m json.tool", 0);
    assert!(
        run_on_laptop(&lab, "baton group create web --servers debian", 2)
            .contains("The mesh has web1, web2")
    );

    run_on_laptop(&lab, "baton --mesh staging init staging --with dev@stage", 0);
    assert!(
        run_on_laptop(&lab, "baton --mesh staging server list", 0)
            .starts_with("in the mesh staging:")
    );
    assert!(
        run_on_laptop(&lab, "baton --mesh testing status", 2)
            .contains("baton --mesh testing connect")
    );
    assert!(
        run_on_laptop(&lab, "baton --mesh staging --ssh dev@web1 status", 2)
            .contains("not known to be in")
    );

    run_on_laptop(
        &lab,
        "baton server add dev@web3 -g web && baton --mesh acme server remove web2",
        0,
    );
    let known = run_on_laptop(&lab, "baton connect", 0);
    assert!(
        known.contains("through dev@web1, or else dev@web3\n")
            && known.contains("baton --mesh staging"),
        "{known}"
    );
    run_on_laptop(&lab, "baton --ssh dev@web3 leave && ! baton connect | grep web3", 0);
    run_on_laptop(&lab, "baton server add dev@web3 -g web", 0);
    lab["web3"].cut_power();
    assert!(
        run_on_laptop(&lab, "baton connect dev@web1,dev@web3", 0).contains("warning: dev@web3")
    );

    lab["stage"]
        .output("echo 'MaxSessions 1' >/etc/ssh/sshd_config.d/one.conf && systemctl restart ssh");
    assert!(run_on_laptop(&lab, "baton --mesh staging status", 2).contains("MaxSessions"));
}

#[test]
fn two_commands_replace_a_lost_founder_and_a_new_key_needs_confirmation() {
    let Some(lab) = Lab::start([LAPTOP, "web1", "web2", "web3", "web4", "lb1"]) else { return };
    lab.set_up_laptop(&debian_package());
    let founded =
        run_on_laptop(&lab, "baton --mesh acme init acme --with dev@web1 --witness dev@lb1", 0);
    let key = founded.lines().find(|it| it.matches('-').count() == 13).unwrap();
    run_on_laptop(&lab, "baton group create web --servers web1 --port 8000", 0);
    let advice = ["only web1 has a key to deploy", "baton key new web2"];
    assert_contains_all(
        &run_on_laptop(&lab, "baton server add dev@web2 dev@web3 -g web --yes", 0),
        &advice,
    );
    assert_contains_all(&run_on_laptop(&lab, "baton status", 0), &advice);

    lab["web1"].cut_power();
    lab["web3"].wait_for("baton status | grep '4, 3 connected'");
    let rejection = run_on_laptop(&lab, "echo blue | baton env set COLOR", 2);
    assert_contains_all(
        &rejection,
        &["baton --ssh dev@web2 recover", "baton server replace web1 USER@"],
    );
    // Any server can take over, also one that is not the next in the laptop's list.
    let recovered = run_on_laptop(&lab, &format!("echo {key} | baton --ssh dev@web3 recover"), 0);
    assert_contains_all(&recovered, &["next: baton --ssh dev@web3 server replace"]);
    let replaced = run_on_laptop(
        &lab,
        "script -qec 'baton server replace web1 dev@web4' /dev/null < <(echo y; exec sleep 120 2>&-)",
        0,
    );
    assert_contains_all(
        &replaced,
        &["Only web3 has a key", "web4 can deploy, too", "web4 has replaced"],
    );
    run_on_laptop(
        &lab,
        "echo blue | baton --ssh dev@web4 env set COLOR && ! baton status | grep 'key to deploy'",
        0,
    );
    assert_contains_all(
        &run_on_laptop(&lab, "baton connect", 0),
        &["through dev@web3, or else dev@web4, or else dev@web2\n"],
    );
}
