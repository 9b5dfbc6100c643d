//! Provides Python wheels to lab servers, which cannot reach a package index.

use std::process::Command;

use super::LabServer;
use super::downloads::cached;
use crate::binaries::run;

const FETCH: &str = r#"python3 -m venv venv; venv/bin/pip download -q --python-version "$0" --only-binary :all: "$@"; rm -r venv"#;

impl LabServer {
    /// Puts the wheels of these requirements into `/srv/wheels`, for a version of Python such as
    /// `3.13`, and lets pip take them from there.
    #[track_caller]
    pub fn put_wheels(&self, python: &str, requirements: &str) {
        let files = cached("wheels", (python, requirements), |directory| {
            run(Command::new("sh")
                .args(["-ec", FETCH, python])
                .args(requirements.split_whitespace())
                .current_dir(directory))
            .assert_code(0);
        });
        self.copy_files(&files, "/srv/wheels");
        self.put_file("/etc/pip.conf", "[global]\nno-index = true\nfind-links = /srv/wheels\n");
    }
}
