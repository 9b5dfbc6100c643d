//! Tests of runtime versions, workspaces and production builds.

use super::*;

const NODE: &str = r#""scripts": {"start": "node server.js"}"#;

fn text(files: &[(&str, &str)]) -> String {
    propose_for(files).0.to_toml()
}

#[test]
fn the_runtime_has_the_version_that_the_project_declares() {
    let package = |more: &str| format!("{{{NODE}, {more}}}");
    let (range, pinned) = (
        package(r#""engines": {"node": "^20.19 || ~22.12"}"#),
        package(r#""packageManager": "pnpm@9.1.2+sha512.1""#),
    );
    let flask = ("app.py", "app = Flask(__name__)");
    let cases: [(&[_], _); 9] = [
        (&[("package.json", range.as_str())], "node = \"22\"\n"),
        (&[("package.json", &range), (".nvmrc", "v20.19.1\r\n")], "node = \"20\"\n"),
        (&[("package.json", &pinned), ("pnpm-lock.yaml", "")], "node = \"26\"\npnpm = \"9.1.2\"\n"),
        (
            &[flask, ("pyproject.toml", "[project]\nrequires-python = '>=3.9,<3.12'")],
            "python = \"3.11\"\n",
        ),
        (
            &[flask, ("pyproject.toml", "[project]\nrequires-python = '>=3.14'")],
            "python = \"3.14\"\n",
        ),
        (
            &[flask, ("requirements.txt", "psycopg>=3"), (".tool-versions", "python 3.12.1")],
            "python = \"3.12\"\npackages = [\"libpq5\"]",
        ),
        (
            &[
                ("config.ru", ""),
                ("Gemfile", "ruby file: '.ruby-version'"),
                (".ruby-version", "ruby-3.4.5"),
            ],
            "ruby = \"3.4.5\"\n",
        ),
        (&[("pom.xml", "<java.version>17</java.version>")], "java = \"17\"\nmaven = \"3\"\n"),
        (&[("go.mod", "module a\n\ngo 1.26.0"), ("main.go", "package main")], "go = \"1.26\"\n"),
    ];
    for (files, expected) in cases {
        assert!(text(files).contains(&format!("[runtime]\n{expected}")), "{}", text(files));
    }
}

#[test]
fn pnpm_reads_a_token_from_the_projects_npmrc() {
    let package = format!("{{{NODE}}}");
    let with_npmrc =
        |npmrc| text(&[("package.json", &package), ("pnpm-lock.yaml", ""), (".npmrc", npmrc)]);
    let install = r#"install = ["sh", "-c", "NPM_CONFIG_USERCONFIG=./.npmrc pnpm install --frozen-lockfile"]"#;
    let proposal =
        with_npmrc("@acme:registry=https://npm.example/\n//npm.example/:_authToken=${NPM_TOKEN}\n");
    assert!(proposal.contains(install), "{proposal}");
    for npmrc in ["engine-strict=true", "; //npm.example/:_authToken=${NPM_TOKEN}"] {
        assert!(with_npmrc(npmrc).contains(r#"install = ["sh", "-c", "pnpm install"#), "{npmrc}");
    }
}

#[test]
fn workspace_lists_its_members_and_builds_each_from_the_root() {
    let (_root, top) = project(&[
        (
            "package.json",
            r#"{"workspaces": ["apps/*", "lib"], "engines": {"node": "22.x"}, "scripts": {"build": "turbo build"}}"#,
        ),
        ("package-lock.json", ""),
        ("lib/package.json", r#"{"scripts": {"build": "tsup"}}"#),
        ("apps/api/package.json", &format!("{{{NODE}}}")),
        ("apps/site/package.json", r#"{"scripts": {"build": "vite build"}}"#),
    ]);
    let rejection = propose(&top, None, DockerfileChoice::Best).unwrap_err().message;
    assert!(
        rejection
            .ends_with("one of: apps/api (Node.js), apps/site (a static site that npm builds)"),
        "{rejection}"
    );
    let definition_for = |member| {
        parse(&propose(&top.join(member), None, DockerfileChoice::Best).unwrap().to_toml()).unwrap()
    };
    let (api, site) = (definition_for("apps/api"), definition_for("apps/site").build.unwrap());
    assert_eq!(api.spec.unwrap().run.command, ["env", "-C", "apps/api", "node", "server.js"]);
    assert_eq!(Vec::from_iter(api.runtime.tools.values()), ["22"]);
    assert_eq!((site.levels_to_root, site.output().unwrap().as_str()), (2, "apps/site/dist"));
    assert!(
        format!("{site:?}").contains("cd apps/site && (cd ../.. && npm ci) && npm run build"),
        "{site:?}"
    );
}

#[test]
fn index_html_at_workspace_root_is_a_site_only_on_request() {
    let (_root, top) = project(&[
        ("package.json", r#"{"workspaces": ["api"]}"#),
        ("index.html", ""),
        ("api/package.json", &format!("{{{NODE}}}")),
    ]);
    let rejection = propose(&top, None, DockerfileChoice::Best).unwrap_err().message;
    assert!(rejection.contains("api (Node.js)"), "{rejection}");
    let site = propose(&top, Some("static"), DockerfileChoice::Best).unwrap().to_toml();
    assert!(!site.contains("[run]"), "{site}");
}

#[test]
fn proposal_uses_the_production_build_and_database() {
    let pom = "spring-boot-starter-actuator <profile><id>war</id></profile> <profile>\n<id>prod</id></profile>";
    let (spring, _) = propose_for(&[
        ("pom.xml", pom),
        ("src/main/resources/config/application.yml", "base-path: /ops"),
    ]);
    assert!(
        spring.to_toml().contains(" -Pprod package")
            && spring.probe_summary().contains("/ops/health")
            && !spring.unknown().concat().contains("WAR")
    );
    let scripts = r#"{"scripts": {"build": "vite build --mode dev", "production": "vite build"}}"#;
    assert!(text(&[("package.json", scripts)]).contains("npm run production"));
    let django = text(&[
        MANAGE,
        (
            "mysite/settings/base.py",
            "DATABASES = {'NAME': BASE_DIR / 'db.sqlite3'}\nSTATIC_ROOT = BASE_DIR / 'static'",
        ),
        (
            "mysite/settings/production.py",
            "DATABASES['default'] = dj_database_url.config()\nALLOWED_HOSTS = os.environ['HOSTS'].split()",
        ),
    ]);
    assert!(
        !django.contains("each_server")
            && django.contains("HOSTS=${HOSTS:-1} ")
            && django.contains("PYTHONUNBUFFERED"),
        "{django}"
    );
    assert!(
        !text(&[
            ("index.php", ""),
            ("composer.json", r#"{"require": {}}"#),
            ("vendor/autoload.php", "")
        ])
        .contains("composer")
    );
    assert!(text(&[("index.php", ""), ("includes/WebStart.php", "")]).contains("status = [301]"));
}

#[test]
fn install_step_is_separate_only_if_it_needs_no_project_code() {
    let node =
        |more: &str, lock| text(&[("package.json", &format!("{{{more} {NODE}}}")), (lock, "")]);
    let python = |list| text(&[("app.py", "app = Flask(__name__)"), ("requirements.txt", list)]);
    for (text, is_separate) in [
        (node("", "package-lock.json"), true),
        (node("", "pnpm-lock.yaml"), true),
        (node("", "yarn.lock"), true),
        (node("", "README"), false),
        (node(r#""dependencies": {"own": "file:own"},"#, "package-lock.json"), false),
        (node(r#""dependencies": {"own": "./own"},"#, "package-lock.json"), false),
        (python("flask==3.1.0\r\n"), true),
        (python("flask\n-e ."), false),
        (python("-r base.txt"), false),
    ] {
        assert!(parse(&text).unwrap().build.is_some());
        assert_eq!(text.contains("\ninstall = "), is_separate, "{text}");
    }
}

#[test]
fn a_lock_file_is_installed_by_its_own_tool() {
    for (lock, command) in [
        ("uv.lock", "uv sync --frozen"),
        ("Pipfile.lock", "pipenv sync"),
        ("poetry.lock", "poetry install"),
        ("pdm.lock", "pdm sync"),
    ] {
        let text =
            text(&[("app.py", "app = Flask(__name__)"), ("requirements.txt", "flask"), (lock, "")]);
        assert!(text.contains(command) && !text.contains(" -r "), "{text}");
    }
}

#[test]
fn version_files_are_read_in_any_encoding_and_notation() {
    let utf16 = |text: &str| {
        Vec::from_iter(format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes))
    };
    let cases: [(_, Vec<u8>, _, _); 8] = [
        (".nvmrc", "lts/iron # pinned\n".into(), "20", ""),
        (".nvmrc", utf16("v22.1.0\r\n"), "22", ""),
        (".nvmrc", "system".into(), "26", "system in .nvmrc"),
        (".tool-versions", "nodejs lts\npython 3.12.1".into(), "26", ""),
        (".tool-versions", "python 3.12.1\rnodejs 18.20.1 16\r".into(), "18", ""),
        ("mise.toml", "[tools]\nnode = 'lts'\npnpm = '10'".into(), "26", ""),
        ("mise.toml", "[env]\nnode = '8'\n[tools]\nnode = { version = '20' }".into(), "20", ""),
        (".node-version", "16".into(), "16", ">=18 in package.json"),
    ];
    for (name, bytes, version, unused) in cases {
        let engines = if name == ".node-version" { r#""engines": {"node": ">=18"},"# } else { "" };
        let (_root, directory) =
            project(&[("package.json", &format!("{{{engines} {NODE}}}")), ("server.js", "PORT")]);
        std::fs::write(directory.join(name), bytes).unwrap();
        let proposal = propose(&directory, None, DockerfileChoice::Best).unwrap();
        assert!(
            proposal.to_toml().contains(&format!("node = \"{version}\"")),
            "{name}: {}",
            proposal.to_toml()
        );
        let named = proposal.unused_declarations.concat();
        assert!(named.starts_with(unused) && named.is_empty() == unused.is_empty(), "{named}");
    }
}

#[test]
fn the_version_and_the_extensions_of_php_come_from_composer() {
    let proposal_for = |php: &str| {
        let file = format!(
            r#"{{"require": {{"php": "{php}", "ext-json": "*", "ext-dom": "*", "ext-bcmath": "*"}}}}"#
        );
        propose_for(&[("index.php", ""), ("composer.json", &file)]).0
    };
    assert!(proposal_for(">=8.4").to_toml().contains(r#"packages = ["php-bcmath", "php-xml"]"#));
    assert!(
        proposal_for(">=8.4")
            .warnings()
            .concat()
            .contains("needs PHP >=8.4, and Debian 12 has 8.2. ")
    );
    assert!(
        ["^7.4|^8.0", "~8.1", ">=8.1 <9"]
            .iter()
            .all(|range| proposal_for(range).warnings().is_empty())
    );
}
