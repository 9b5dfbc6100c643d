//! Distribution of a release between servers, measured by the byte counters of their network
//! interfaces.

use baton_tests::lab::Lab;

const RELEASE_BYTES: usize = 16 << 20;

#[test]
fn server_fetches_only_changed_chunks_while_the_seed_is_off() {
    let Some(lab) = Lab::start(["web1", "web2", "web3"]) else { return };
    let [seed, relay, late] = lab.servers() else { unreachable!() };
    lab.install_baton();
    lab.form_mesh();
    seed.put_file(
        "/root/shop/baton.toml",
        "service = 'shop'\nrun.command = ['sleep', '600']\nready.command = ['true']\n",
    );
    seed.put_file("/root/shop/large", baton_tests::pseudo_random_bytes(RELEASE_BYTES));
    seed.output("baton group create web --servers web1,web2,web3 --port 8000 && baton deploy ./shop --version v1");
    let received =
        || late.output("awk '/eth0/ { print $2 }' /proc/net/dev").parse::<usize>().unwrap();
    let before = received();
    assert!(before > RELEASE_BYTES);

    seed.wait_for("baton status -o json | grep '\"voters_to_spare\":1'");
    late.output("systemctl stop baton");
    seed.output("echo changed >>shop/large");
    seed.wait_for("baton release seed ./shop --version v2");
    let has_new_file = format!(
        "sha256sum /var/lib/baton/releases/shop/*/tree/large | grep {}",
        seed.output("sha256sum <shop/large | cut -c 1-64")
    );
    relay.wait_for(&has_new_file);
    seed.cut_power();
    late.output("systemctl start baton");
    late.wait_for(&has_new_file);
    assert!(received() - before < RELEASE_BYTES / 8, "{} bytes", received() - before);
}
