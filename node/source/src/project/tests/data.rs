//! Tests of which paths a proposal persists, and of the secrets that it must not reveal.

use super::*;

const NODE: (&str, &str) = ("package.json", r#"{"scripts": {"start": "node a.js"}}"#);
const IMAGE: (&str, &str) =
    ("Dockerfile", "FROM node:22\nWORKDIR /app\nCOPY . .\nEXPOSE 3000\nCMD node a.js\n");

/// Returns the command that creates the group, the notes, and the text of `baton.toml`.
fn outputs(files: &[(&str, &str)]) -> [String; 3] {
    let proposal = propose_for(files).0;
    let setup = setup(&proposal);
    [setup.commands[0].clone(), proposal.notes(&setup).join("\n"), proposal.to_toml()]
}

#[test]
fn unparsed_django_path_is_reported_and_not_persisted() {
    for (settings, doubt) in [
        ("MEDIA_ROOT = BASE_DIR / 'mysite' / 'media'", "MEDIA_ROOT"),
        ("MEDIA_ROOT = BASE_DIR / 'user files'", "MEDIA_ROOT"),
        ("DATABASES = {'default': {'ENGINE': 'django.db.backends.sqlite3', 'NAME': X}}", "SQLite"),
    ] {
        let [create, notes, _] = outputs(&[MANAGE, ("mysite/settings.py", settings)]);
        assert!(
            create.contains("--servers SERVER --") && !create.contains("--persist"),
            "{create}"
        );
        assert!(notes.contains(doubt), "{notes}");
    }
}

#[test]
fn a_container_keeps_its_uploads_and_not_its_code() {
    let compose =
        "services:\n  web:\n    build: .\n    volumes: ['code:/app', './my.db:/app/my.db']\n";
    let [create, notes, _] = outputs(&[
        NODE,
        IMAGE,
        ("compose.yaml", compose),
        (".gitignore", "uploads/\n"),
        ("uploads/a.png", ""),
    ]);
    insta::assert_snapshot!(create, @"baton group create my-shop-2 --kind docker --servers SERVER --port 8000 --second-port 8001 --persist /app/uploads --balancer SERVER --domain DOMAIN");
    insta::assert_snapshot!(notes, @"
    compose.yaml keeps data in /app/my.db, and a container keeps only directories with plain names. Put the data into one, and add that to --persist
    the application keeps files in /app/uploads, and each server would have its own, so the group gets one server; with --second-port, an update briefly runs two instances, which share the files. If the application cannot do that, leave the option out, and run: baton group set my-shop-2 --allow-downtime
    assumed: all data lies in /app/uploads. Each start loses other files; name their directories in --persist
    not used: the volume /app of compose.yaml, which would hide the files of later releases. If the service keeps data below it, add that directory to --persist
    ");
}

#[test]
fn rails_keeps_the_directory_of_its_local_storage() {
    for (root, persist) in [("files", "log,storage,files "), ("storage", "log,storage ")] {
        let storage =
            format!("local:\n  service: Disk\n  root: <%= Rails.root.join(\"{root}\") %>\n");
        let files =
            [("config.ru", ""), ("config/application.rb", ""), ("config/storage.yml", &storage)];
        let [create, ..] = outputs(&files);
        assert!(create.contains(&format!("--persist {persist}")), "{create}");
    }
}

#[test]
fn secrets_stay_out_of_the_file_and_the_notes() {
    let app = r#"{"env": {"STRIPE": "sk_live_abc123", "CONN": "Server=x;Password=hunter1", "THEME": "dark"},
        "scripts": {"postdeploy": "curl https://u:hunter2@x.example"}}"#;
    let [_, notes, file] = outputs(&[
        NODE,
        ("app.json", app),
        (".env.example", "PEM=\"begin\nhunter3=\nend\"\nLAST=\n"),
        ("Procfile", "worker: node w.js --password open4\n"),
    ]);
    for secret in ["sk_live", "hunter"] {
        assert!(!notes.contains(secret) && !file.contains(secret), "{notes}\n{file}");
    }
    assert!(file.contains("dark") && notes.contains("CONN, LAST, PEM, STRIPE"), "{notes}");
    insta::assert_snapshot!(notes, @"
    the command `node w.js --password ***` has a secret, and so has baton.toml. Let it read a variable
    baton does not know how the service is told its port. It gets the variable PORT, which its main files do not name
    write the variables that it needs into .env.production, with the values for production, and keep that file out of git. The project names CONN, LAST, PEM, STRIPE
    not used: the script postdeploy of app.json, `curl https://u:***@x.example`. To run it once: baton run -- COMMAND
    ");
}

#[test]
fn fixed_procfile_port_is_replaced_by_the_group_port() {
    let procfile = ("Procfile", "web: gunicorn app:app -b 0.0.0.0:5000\n");
    let [.., file] = outputs(&[("requirements.txt", "gunicorn"), procfile]);
    assert!(file.contains("0.0.0.0:${port}") && !file.contains("5000"), "{file}");
}

#[test]
fn flask_package_is_not_mistaken_for_its_log_volume() {
    let compose = "services:\n  web:\n    build: .\n    volumes: ['logs:/var/log/quiz']\n";
    let [create, _, file] = outputs(&[
        ("requirements.txt", "Flask==2.1.3\n"),
        ("wsgi.py", "from quiz import create_app\napp = create_app()\n"),
        ("quiz/__init__.py", ""),
        ("compose.yaml", compose),
    ]);
    assert!(file.contains("\"wsgi:app\"") && !create.contains("--persist"), "{create}\n{file}");
}

/// Returns the command that creates the group, and the notes, for a project whose files git tracks.
fn outputs_in_git(files: &[(&str, &str)]) -> [String; 2] {
    let (_root, directory) = project(files);
    for arguments in [["init", "--quiet"], ["add", "--all"]] {
        let status =
            std::process::Command::new("git").current_dir(&directory).args(arguments).status();
        assert!(status.unwrap().success());
    }
    let proposal = propose(&directory, None, DockerfileChoice::Best).unwrap();
    let setup = setup(&proposal);
    [setup.commands[0].clone(), proposal.notes(&setup).join("\n")]
}

#[test]
fn uploads_are_persisted_but_migrations_are_not() {
    let [create, _] = outputs_in_git(&[
        ("config.ru", ""),
        ("config/application.rb", ""),
        ("db/migrate/001_setup.rb", ""),
        ("files/delete.me", ""),
        (".gitignore", "/db/*.db\n/db/*.sqlite3\n/files/*\n"),
    ]);
    insta::assert_snapshot!(create, @"baton group create my-shop-2 --servers SERVER --port 8000 --second-port 8001 --persist log,storage,files --balancer SERVER --domain DOMAIN");
}

#[test]
fn directory_of_a_framework_is_narrowed_if_it_has_code() {
    let [create, notes] = outputs_in_git(&[
        ("config.ru", ""),
        ("config/application.rb", ""),
        ("storage/adapters/s3/client.rb", ""),
        ("storage/blobs/.keep", ""),
    ]);
    insta::assert_snapshot!(create, @"baton group create my-shop-2 --servers SERVER --port 8000 --second-port 8001 --persist log,storage/blobs --balancer SERVER --domain DOMAIN");
    insta::assert_snapshot!(notes, @"
    storage is not in --persist as a whole, because that would hide later changes of storage/adapters/s3/client.rb. Add each directory below it in which the application writes
    write RAILS_MASTER_KEY or SECRET_KEY_BASE into .env.production, with the values for production, and keep that file out of git
    the application keeps files in storage/blobs, and each server would have its own, so the group gets one server; with --second-port, an update briefly runs two instances, which share the files. If the application cannot do that, leave the option out, and run: baton group set my-shop-2 --allow-downtime
    assumed: every server has Ruby and puma, as the project has no Gemfile
    ");
}

#[test]
fn rewritten_directory_is_closed_and_other_rules_are_reported() {
    let rules = "RewriteRule ^drafts/ index.php [L]\nRewriteRule ^data/(?!public) - [F]\n";
    let [_, notes, file] =
        outputs(&[("index.php", "<?php"), ("drafts/plan.txt", ""), (".htaccess", rules)]);
    assert!(
        file.lines().any(|line| line.starts_with("closed") && line.contains("\"drafts\"")),
        "{file}"
    );
    insta::assert_snapshot!(notes, @"
    nginx ignores .htaccess, line 2 `RewriteRule ^data/(?!public) - [F]`. baton cannot read that. Add the paths that it protects to closed under [files]
    baton does not know where the application writes. Add those paths to --persist
    the application may keep files, so the group gets one server. If it keeps none, or in shared storage, grow with `baton server add SERVER -g my-shop-2`
    assumed: no visitor needs the paths of closed under [files], which are those that .htaccess denies or rewrites
    ");
}

#[test]
fn ignored_uploads_are_kept_before_they_exist_and_at_any_depth() {
    let [create, _] = outputs_in_git(&[("index.php", ""), (".gitignore", "/public/uploads\n")]);
    insta::assert_snapshot!(create, @"baton group create my-shop-2 --kind php --servers SERVER --port 8000 --persist public/uploads --balancer SERVER --domain DOMAIN");
    let [create, _] = outputs_in_git(&[
        ("index.php", ""),
        (".gitignore", "uploads/\n"),
        ("admin/uploads/a.jpg", ""),
    ]);
    insta::assert_snapshot!(create, @"baton group create my-shop-2 --kind php --servers SERVER --port 8000 --persist admin/uploads --balancer SERVER --domain DOMAIN");
    let [create, notes] = outputs_in_git(&[
        ("index.php", ""),
        (".gitignore", "/data/*\n!/data/views\n"),
        ("data/views/a.twig", ""),
    ]);
    assert!(!create.contains("--persist") && notes.contains("data/views/a.twig"), "{notes}");
}

#[test]
fn address_of_the_database_decides_its_place() {
    let flask =
        ("app.py", "app = Flask(__name__)\nURI = 'sqlite:///' + os.path.join(basedir, 'app.db')");
    let example = (".env.example", "DATABASE_URL=\"file:./local.db\" # for a start\n");
    let production = (".env.production", "DATABASE_URL=postgres://ann:hush@db/shop\n");
    let requirements = ("requirements.txt", "flask");
    for (files, options) in [
        (&[NODE, example][..], "SERVER --port 8000 --second-port 8001 --persist local.db --bal"),
        (&[NODE, example, production], "SERVER,… --port 8000 --bal"),
        (&[flask, requirements], "SERVER --port 8000 --second-port 8001 --persist app.db --bal"),
        (&[flask, requirements, production], "SERVER,… --port 8000 --bal"),
        (&[NODE, IMAGE, example], "SERVER --port 8000 --second-port 8001 --bal"),
    ] {
        let [create, notes, file] = outputs(files);
        assert!(create.contains(&format!("--servers {options}")), "{create}");
        assert!(!notes.contains("hush") && !file.contains("hush"));
    }
}

#[test]
fn unknown_application_begins_on_one_server() {
    let [create, notes, _] =
        outputs(&[("Procfile", "web: streamlit run a.py"), ("requirements.txt", "streamlit")]);
    insta::assert_snapshot!(create, @"baton group create my-shop-2 --servers SERVER --port 8000 --second-port 8001 --balancer SERVER --domain DOMAIN");
    insta::assert_snapshot!(notes, @"
    baton does not know where the application writes. Add those paths to --persist
    the application may keep files, so the group gets one server. If it keeps none, or in shared storage, grow with `baton server add SERVER -g my-shop-2`; with --second-port, an update briefly runs two instances on the one server. If the application cannot do that, leave the option out, and run: baton group set my-shop-2 --allow-downtime
    ");
}

#[test]
fn migration_tool_of_a_workspace_member_is_named() {
    let [_, notes, file] = outputs(&[
        IMAGE,
        ("pyproject.toml", "[tool.uv.workspace]\nmembers = ['backend']"),
        ("backend/pyproject.toml", "[project]\ndependencies = ['alembic>=1']"),
    ]);
    assert!(
        notes.contains("`alembic upgrade head` in backend") && !file.contains("migrat"),
        "{notes}{file}"
    );
}

#[test]
fn javascript_build_gets_placeholders_and_prepares_after_the_installation() {
    let (_, file) = propose_for(&[
        (
            "package.json",
            r#"{"scripts": {"start": "node a.js", "build": "tsc", "prepare": "svelte-kit sync"}}"#,
        ),
        ("package-lock.json", "{}"),
        (
            ".env.example",
            "DATABASE_URL=file:a.db\nDB_PATH=b.db\nAUTH_SECRET=\nWORKERS=4\nAPI=https://a.example/v1\n\
             SITE_URL=\nREDIS_URL=\nTOKEN_TTL=900\nAUTH_ENABLED=true\nPUBLIC_API_URL=http://localhost:4000\n",
        ),
    ]);
    let build = file.build.unwrap();
    let placeholders =
        Vec::from_iter(build.placeholders.iter().map(|(name, start)| format!("{name}={start}")));
    assert_eq!(
        placeholders,
        [
            "API=https://",
            "AUTH_SECRET=",
            "DATABASE_URL=file:/tmp/",
            "DB_PATH=/tmp/",
            "REDIS_URL=redis://",
            "SITE_URL=https://"
        ]
    );
    let baton_spec::service::BuildRecipe::Command { command, install, .. } = build.recipe else {
        panic!()
    };
    assert!(install.unwrap().command[2].contains("delete scripts.prepare && npm ci"));
    assert_eq!(command[2], "npm run prepare && npm run build");
}

#[test]
fn proposed_module_exists_and_version_meets_each_bound() {
    let manage = ("manage.py", "os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'settings')");
    let [_, notes, file] = outputs(&[manage, ("settings.py", ""), ("wsgi.py", "")]);
    assert!(file.contains("\"wsgi\"]") && !notes.contains("the module"), "{file}{notes}");
    let [_, notes, _] = outputs(&[manage, ("settings.py", "")]);
    insta::assert_snapshot!(notes, @"
    the settings settings have no SECRET_KEY. Read it from the environment there
    the settings settings have no ALLOWED_HOSTS, so Django refuses every request. Add your domain there
    baton does not know the module with the application, because the project has no settings/wsgi.py. Replace settings.wsgi in the command under [run]
    baton does not know which packages the application needs: it has no requirements.txt and no pyproject.toml
    write SECRET_KEY into .env.production, with the values for production, and keep that file out of git
    ");
    let [.., file] = outputs(&[("config.ru", ""), ("Gemfile", "ruby '>= 3.0', '< 3.3'")]);
    insta::assert_snapshot!(file, @r#"
    # `baton config example baton.toml` explains every key.
    # Assumed: the application writes only below the paths of `persist` and `writable`.
    # baton does not know a health check, so baton asks for /. Unless that page answers with 200 or redirects to a login, name another.
    service = "my-shop-2"
    exclude = [".env", ".env.*", "*.log", "/.github/", "/.idea/", "/.vscode/", ".DS_Store", "/spec/", "/test/", "*.sqlite3"]

    [run]
    command = ["bundle", "exec", "puma", "--bind", "tcp://${listen_ip}:${port}"]
    env = { RACK_ENV = "production" }

    [runtime]
    ruby = "3.2"

    [build]
    command = ["sh", "-c", "bundle config set --local path vendor/bundle && bundle config set --local without development:test && bundle install"]
    packages = ["gcc", "g++", "make"]

    [ready]
    http = "http://127.0.0.1:${port}/"
    "#);
}
