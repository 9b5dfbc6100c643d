//! The macOS build of baton, as far as it can be tested on Linux.

use std::process::Command;

use baton_tests::binaries::{baton, find_installed, run};
use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::package::debian_package;
use baton_tests::skip::skip;

use crate::groups::run_on_laptop;
use crate::laptop::assert_contains_all;
use crate::laptop::readme::{PythonSource, set_up};

#[test]
fn baton_compiles_for_macos() {
    if find_installed("micromamba").is_none() {
        return skip("micromamba is needed to fetch the standard library of macOS");
    }
    run(&mut Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/check-macos")))
        .assert_code(0);
}

#[test]
fn a_laptop_without_proc_and_with_bsdtar_follows_the_readme() {
    let binary = baton().with_file_name("baton-laptop");
    if !binary.exists() {
        return skip("only ./check packages builds the program for laptops");
    }
    run(Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/without-servers")).arg(&binary))
        .assert_code(0);
    let Some(lab) = Lab::start(["web1", "web2", "web3", "lb1", LAPTOP]) else { return };
    let laptop = lab.set_up_laptop(&debian_package());
    let release = format!("/srv/download/v{}", env!("CARGO_PKG_VERSION"));
    laptop.output(&format!("mkdir -p {release} && baton package {release} --format tar --compression 1 && dpkg --purge baton"));
    laptop.output("systemd-run busybox httpd -f -p 81 -h /srv");
    laptop.copy_file(&binary, "/usr/local/bin/baton");
    laptop.output("ln -sf /usr/bin/bsdtar /usr/bin/tar && rm /usr/bin/dpkg* && mount -t tmpfs none /proc && ! test -e /proc/self");

    for command in ["daemon", "demo", "install", "status", "deploy"] {
        assert_contains_all(
            &run_on_laptop(&lab, &format!("baton {command}"), 2),
            &["needs a Linux server"],
        );
    }
    let init = "baton init acme --with dev@web1";
    assert_contains_all(
        &run_on_laptop(&lab, init, 2),
        &["-linux-", "--package", "Nothing was changed"],
    );
    laptop.put_file("/etc/profile.d/releases.sh", "export BATON_RELEASES=http://localhost:81/\n");
    laptop.output(&format!("cd {release} && printf '%064d  %s\\n' 0 *.gz >SHA256SUMS"));
    assert_contains_all(&run_on_laptop(&lab, init, 2), &["does not have the checksum"]);
    lab["web1"].output("! test -e /usr/bin/baton");
    laptop.output(&format!("cd {release} && sha256sum *.gz >SHA256SUMS"));
    laptop.put_in_project(".DS_Store", "names of files");
    set_up(&lab, PythonSource::System);

    laptop.output(&format!("mv {release}/* /usr/local/bin"));
    // A Mac tells a program its path without /proc, and Linux does not.
    laptop.output("mkdir /proc/self && ln -s /usr/local/bin/baton /proc/self/exe");
    assert_contains_all(
        &run_on_laptop(&lab, "baton server add dev@web3 -g web", 0),
        &["lb1 sends to it"],
    );
    run_on_laptop(&lab, "baton export ~/acme.tar && baton key new ci --all-services >~/key", 0);
    laptop.put_in_project("site/baton.toml", "service = 'site'\n[files]\n");
    run_on_laptop(
        &lab,
        r"cd site && touch .DS_Store && printf '\317\372\355\376\14\0\0\1' >sharp.node",
        0,
    );
    let seeded = run_on_laptop(&lab, "baton release seed site --version v1", 0);
    assert_contains_all(seeded.split("uploaded").next().unwrap(), &["for macOS", "sharp.node"]);
    run_on_laptop(&lab, "baton release get site@v1 --to ~/got", 0);
    assert_eq!(run_on_laptop(&lab, "ls -A ~/got", 0), "baton.toml\nsharp.node\n");
    run_on_laptop(
        &lab,
        "BATON_KEY=$(cat ~/key) baton release sign site --version v2 && baton release seed *.release",
        0,
    );
}
