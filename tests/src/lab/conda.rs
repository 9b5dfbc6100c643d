//! Mirror of conda-forge inside a lab, with the few packages that a test needs. This host downloads
//! them once with micromamba.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::LabServer;
use super::slot::CACHE_DIR;
use crate::binaries::run;
use crate::skip::skip;

/// Downloads the packages of a runtime such as `nodejs=22` into `to`. Their metadata goes into the
/// file `records`.
fn fetch(runtime: &str, to: &Path) {
    let (root, files) = (tempfile::tempdir().unwrap(), to.join("files"));
    let mut plan = Command::new("micromamba");
    plan.args([
        "create",
        "--yes",
        "--dry-run",
        "--json",
        "--override-channels",
        "--channel=conda-forge",
        "--name=plan",
        runtime,
    ]);
    let plan: Value = serde_json::from_str(
        &run(plan.arg("--root-prefix").arg(root.path())).assert_code(0).stdout,
    )
    .unwrap();
    let records = &plan["actions"]["LINK"];
    for record in records.as_array().unwrap() {
        let [url, directory, name] = ["url", "subdir", "fn"].map(|it| record[it].as_str().unwrap());
        run(Command::new("curl")
            .args(["-fsSL", "--retry", "3", "--create-dirs", url, "-o"])
            .arg(files.join(directory).join(name)))
        .assert_code(0);
    }
    fs::write(to.join("records"), records.to_string()).unwrap();
}

impl LabServer {
    /// Puts a mirror with these runtimes, and micromamba, into `/srv/mirror`. If this host has no
    /// micromamba, skips the test and returns false.
    #[track_caller]
    #[must_use]
    pub fn put_mirror(&self, runtimes: &[&str]) -> bool {
        let installer = run(Command::new("sh").args(["-c", "command -v micromamba"])).stdout;
        if installer.is_empty() {
            skip("micromamba is not installed: see docs/testing.md");
            return false;
        }
        let lock = File::create(Path::new(CACHE_DIR).join("runtimes.lock")).unwrap();
        lock.lock().unwrap();
        let mut all = Vec::new();
        for runtime in runtimes {
            let cache_dir = Path::new(CACHE_DIR).join("runtimes").join(runtime);
            if !cache_dir.join("records").exists() {
                fetch(runtime, &cache_dir);
            }
            let records: Vec<Value> =
                serde_json::from_slice(&fs::read(cache_dir.join("records")).unwrap()).unwrap();
            all.extend(records.into_iter().map(|it| (cache_dir.join("files"), it)));
        }
        drop(lock);
        for directory in
            ["noarch", if cfg!(target_arch = "aarch64") { "linux-aarch64" } else { "linux-64" }]
        {
            let mut index =
                json!({"info": {"subdir": directory}, "packages": {}, "packages.conda": {}});
            self.output(&format!("mkdir -p /srv/mirror/conda-forge/{directory}"));
            for (files, record) in all.iter().filter(|(_, it)| it["subdir"] == directory) {
                let (name, mut record) = (record["fn"].as_str().unwrap(), record.clone());
                record
                    .as_object_mut()
                    .unwrap()
                    .retain(|key, _| !["url", "channel", "fn"].contains(&key.as_str()));
                index[if Path::new(name).extension().unwrap() == "conda" {
                    "packages.conda"
                } else {
                    "packages"
                }][name] = record;
                self.copy_file(
                    &files.join(directory).join(name),
                    &format!("/srv/mirror/conda-forge/{directory}/{name}"),
                );
            }
            self.put_file(
                &format!("/srv/mirror/conda-forge/{directory}/repodata.json"),
                index.to_string(),
            );
        }
        self.copy_file(Path::new(installer.trim()), "/srv/mirror/micromamba");
        self.output("chmod -R a+rX /srv/mirror && chmod 755 /srv/mirror/micromamba");
        true
    }

    /// Lets the builds on this server use its own mirror.
    #[track_caller]
    pub fn use_mirror(&self) {
        self.output("cp /srv/mirror/micromamba /usr/local/bin && mkdir -p /etc/conda && echo 'channel_alias: file:///srv/mirror' >/etc/conda/.condarc");
    }
}
