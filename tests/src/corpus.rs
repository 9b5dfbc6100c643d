//! Real artifacts, each in two neighboring versions. Their package managers fetch them once, into
//! `~/.cache/baton-corpus`.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::binaries::run;

#[derive(Clone, Copy)]
pub struct Artifact {
    pub name: &'static str,
    /// Shell script that creates the directory `files`, with the version in `$1`.
    fetch: &'static str,
    versions: [&'static str; 2],
}

/// The virtual environment is installed anew for each version, as a build would do. It has a copy of
/// `python`, because a release has no absolute links.
macro_rules! install_venv {
    () => {
        "python3 -m venv --copies files && files/bin/pip install --quiet django==$1 djangorestframework==3.15.2 \
         gunicorn==23.0.0 'psycopg[binary]==3.2.3' pillow==11.0.0 requests==2.32.3 celery==5.4.0"
    };
}

pub const VENV: Artifact =
    Artifact { name: "venv", fetch: install_venv!(), versions: ["5.1.4", "5.1.5"] };

/// The layer that `pip install` adds to an image, as baton stores it: an uncompressed archive.
pub const LAYER: Artifact = Artifact {
    name: "layer",
    fetch: concat!(
        install_venv!(),
        " && tar --sort=name -cf layer.tar files && rm -r files && mkdir files && mv layer.tar files/$1.tar"
    ),
    ..VENV
};

pub const NODE_MODULES: Artifact = Artifact {
    name: "node_modules",
    fetch: "npm install --silent --ignore-scripts --prefix . $1 lodash@4.17.21 date-fns@3.6.0 rxjs@7.8.1 && mv node_modules files",
    versions: ["express@4.21.1 typescript@5.7.2", "express@4.21.2 typescript@5.7.3"],
};

pub const JAR: Artifact = Artifact {
    name: "jar",
    fetch: "python3 -m pip install --quiet --no-deps --target . openapi-generator-cli==$1 && mkdir files \
            && mv openapi_generator_cli/*.jar files",
    versions: ["7.9.0", "7.10.0"],
};

pub const CORPUS: [Artifact; 9] = [
    VENV,
    NODE_MODULES,
    Artifact {
        name: "rust",
        fetch: "python3 -m pip install --quiet --no-deps --target . ruff==$1 && mv bin files",
        versions: ["0.8.3", "0.8.4"],
    },
    Artifact {
        name: "go",
        fetch: "npm install --silent --ignore-scripts --force --prefix . @esbuild/linux-x64@$1 && mv node_modules/@esbuild/*/bin files",
        versions: ["0.24.0", "0.24.2"],
    },
    JAR,
    Artifact {
        name: "bundle",
        fetch: "npm install --silent --ignore-scripts --prefix . plotly.js-dist-min@$1 && mkdir files && mv node_modules/*/plotly.min.js files",
        versions: ["2.35.2", "2.35.3"],
    },
    Artifact {
        name: "wheel",
        fetch: "python3 -m pip install --quiet --no-deps --no-compile --target files pandas==$1",
        versions: ["2.3.2", "2.3.3"],
    },
    Artifact {
        name: "cpp",
        fetch: "python3 -m pip install --quiet --no-deps --target . cmake==$1 && mkdir files && mv cmake/data/bin/cmake files",
        versions: ["3.31.1", "3.31.2"],
    },
    Artifact {
        name: "mermaid",
        fetch: "npm pack --silent mermaid@$1 && tar -xf mermaid-*.tgz && mkdir files && mv package/dist/mermaid.min.js files",
        versions: ["11.4.0", "11.4.1"],
    },
];

impl Artifact {
    /// Returns the directory of the older (0) or the newer (1) version, and fetches it if necessary.
    pub fn directory(&self, version: usize) -> PathBuf {
        let home_cache = || std::env::home_dir().unwrap().join(".cache");
        let cache = std::env::var_os("XDG_CACHE_HOME")
            .map_or_else(home_cache, PathBuf::from)
            .join("baton-corpus");
        let directory = cache.join(format!("{}-{version}", self.name));
        if !directory.exists() {
            // Both versions are made at the same path, because a virtual environment records it.
            let scratch = cache.join("scratch");
            let _ = std::fs::remove_dir_all(&scratch);
            std::fs::create_dir_all(&scratch).unwrap();
            let arguments = ["-ec", self.fetch, "sh", self.versions[version]];
            run(Command::new("sh").args(arguments).current_dir(&scratch)).assert_code(0);
            std::fs::rename(scratch.join("files"), &directory).unwrap();
        }
        directory
    }

    /// Replaces `target` with a copy of a version.
    pub fn copy_to(&self, version: usize, target: &Path) {
        let _ = std::fs::remove_dir_all(target);
        std::fs::create_dir_all(target).unwrap();
        run(Command::new("cp").arg("-aT").arg(self.directory(version)).arg(target)).assert_code(0);
    }
}
