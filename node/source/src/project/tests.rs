//! Tests of framework detection, and helpers that create a project from a list of files.

mod data;
mod declarations;
mod runtimes;
mod setups;

use baton_spec::service::{ReadinessProbe, ServiceFile, parse};

use super::catalog::{Condition, FrameworkRule};
use super::*;

fn project(files: &[(&str, &str)]) -> (tempfile::TempDir, PathBuf) {
    let root = tempfile::tempdir().unwrap();
    let directory = root.path().join("My Shop (2)");
    for (path, text) in files {
        std::fs::create_dir_all(directory.join(path).parent().unwrap()).unwrap();
        std::fs::write(directory.join(path), text).unwrap();
    }
    (root, directory)
}

/// Returns the proposal for a project with these files, and the parsed `baton.toml` that it writes.
fn propose_for(files: &[(&str, &str)]) -> (ServiceProposal, ServiceFile) {
    let (_root, directory) = project(files);
    let proposal = propose(&directory, None, DockerfileChoice::Best).unwrap();
    let path = write(&directory, &proposal).unwrap();
    assert!(write(&directory, &proposal).unwrap_err().message.contains("stays as it is"));
    let file = parse(&std::fs::read_to_string(path).unwrap()).unwrap();
    assert_eq!(file.service.as_ref().unwrap().as_str(), "my-shop-2");
    assert!(setup(&proposal).node_toml.parse::<toml::Table>().is_ok());
    (proposal, file)
}

/// Returns the commands for a proposal, without a mesh.
fn setup(proposal: &ServiceProposal) -> setup::SetupPlan {
    proposal.setup(Path::new("/nowhere"), &setup::MeshOverview::default())
}

const MANAGE: (&str, &str) =
    ("manage.py", "os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'mysite.settings')");

#[test]
fn each_entry_has_valid_patterns_and_uses_entries_that_exist() {
    fn check(rule: &FrameworkRule, all: &FrameworkCatalog) {
        for condition in &rule.when {
            if let Condition::Search(search) = condition {
                search
                    .has
                    .iter()
                    .for_each(|pattern| _ = detection::multiline_regex(pattern).unwrap());
            }
        }
        assert!(rule.uses.iter().all(|it| all.shared.contains_key(it)), "{:?}", rule.uses);
        rule.first.iter().chain(&rule.also).for_each(|it| check(it, all));
    }
    let all = FrameworkCatalog::load().unwrap();
    all.frameworks.iter().chain(all.shared.values()).for_each(|it| check(it, &all));
}

#[test]
fn django_probe_uses_its_health_check_and_an_allowed_host() {
    let (proposal, file) = propose_for(&[
        MANAGE,
        (
            "mysite/settings.py",
            "ALLOWED_HOSTS = [\".shop.example\"]\r\nSTATIC_ROOT = BASE_DIR / 'public'\r\nX = {'NAME': BASE_DIR / 'db.sqlite3'}",
        ),
        ("mysite/urls.py", "# path('up', old)\npath('healthz/', view),"),
        ("mysite/celery.py", ""),
        ("package.json", "{,}"),
    ]);
    assert_eq!(proposal.description(), "Django with migrations, Celery, static files");
    assert!(setup(&proposal).node_toml.contains("persist = [\"db.sqlite3\"]"));
    assert_eq!(
        proposal.probe_summary(),
        "http = \"http://127.0.0.1:${port}/healthz/\", host = \"shop.example\""
    );
    let spec = file.spec.unwrap();
    assert_eq!(spec.run.command.last().unwrap(), "mysite.wsgi");
    assert_eq!(spec.assets[0].as_str(), "public");
    assert!(spec.tasks[0].summary.each_server);
}

#[test]
fn django_with_settings_from_the_environment_is_not_mistaken_for_mkdocs() {
    let (proposal, file) = propose_for(&[
        ("manage.py", "from django.core.management import execute_from_command_line"),
        (
            "diary/settings/base.py",
            "ROOT_URLCONF = 'diary.urls'\nSTATIC_ROOT = 'x'\nSECRET_KEY = os.environ['DIARY_SECRET_KEY']",
        ),
        ("diary/settings/production.example.py", "SECRET_KEY = ''"),
        ("mkdocs.yml", "site_name: Diary"),
    ]);
    assert_eq!(proposal.description(), "Django with migrations, static files");
    assert!(proposal.to_toml().contains("DJANGO_SETTINGS_MODULE = \"diary.settings.base\""));
    assert!(
        format!("{:?}", file.build)
            .contains(" DIARY_SECRET_KEY=build venv/bin/python manage.py collectstatic")
    );
}

#[test]
fn tracked_static_files_are_not_collected_again() {
    let project = tempfile::tempdir().unwrap();
    let collects_after = |script: &str| {
        assert!(
            std::process::Command::new("sh")
                .args(["-ec", script])
                .current_dir(&project)
                .status()
                .unwrap()
                .success()
        );
        propose(project.path(), None, DockerfileChoice::Best)
            .unwrap()
            .to_toml()
            .contains("collectstatic")
    };
    std::fs::write(project.path().join(MANAGE.0), MANAGE.1).unwrap();
    assert!(collects_after(
        "git init -q; mkdir mysite static; echo \"STATIC_ROOT = BASE_DIR / 'static'\" >mysite/settings.py; touch static/staticfiles.json"
    ));
    assert!(!collects_after("git add static"));
}

#[test]
fn django_warnings_use_only_the_production_settings() {
    let (proposal, _) = propose_for(&[
        ("manage.py", "setdefault('DJANGO_SETTINGS_MODULE', 'mysite.settings.dev')"),
        ("mysite/settings/dev.py", "DEBUG = True\nSECRET_KEY = 'x'\nALLOWED_HOSTS = ['*']"),
        ("mysite/settings/production.py", "DEBUG = False"),
    ]);
    let warnings = proposal.warnings().concat();
    assert!(
        warnings.contains("no SECRET_KEY")
            && warnings.contains("no ALLOWED_HOSTS")
            && !warnings.contains("DEBUG"),
        "{warnings}"
    );
    assert!(
        setup(&proposal).node_toml.contains("env_file")
            && proposal.to_toml().contains("mysite.settings.production")
    );
}

#[test]
fn probe_uses_only_literal_hosts_and_real_routes() {
    let (proposal, _) = propose_for(&[
        MANAGE,
        ("mysite/settings.py", "ALLOWED_HOSTS = [os.environ['DJANGO_HOST']]"),
    ]);
    assert!(
        !proposal.probe_summary().contains("host")
            && proposal.to_toml().contains("Assumed: ALLOWED_HOSTS")
    );
    let (proposal, _) = propose_for(&[
        ("package.json", "{}"),
        ("server.js", "redis.on('ready', go); redis.get('up'); app.listen(port)"),
    ]);
    assert_eq!(proposal.probe_summary(), "http = \"http://127.0.0.1:${port}/\"");
    assert!(
        ["its port", "a health check"].iter().all(|it| proposal.unknown().concat().contains(it))
    );
}

#[test]
fn each_kind_of_project_gets_a_file_that_starts_and_probes_it() {
    let npm = |text: &'static str| ("package.json", text);
    let next = npm(
        r#"{"dependencies": {"next": "15"}, "scripts": {"build": "next build", "start": "next start"}}"#,
    );
    let vite = npm(r#"{"scripts": {"build": "vite build", "start": "vite"}}"#);
    let angular = r#"{"projects": {"shop": {"builder": "@angular/build:application", "outputPath": {"base": "dist/app"}}}}"#;
    // Each case has the files, and the expected `description|command|build output|probe path`.
    let kinds: &[(&[_], _)] = &[
        (&[("app.py", "app = Flask(__name__)")], "Flask|--workers 3 app:app||/"),
        (
            &[("flaskr/__init__.py", "def create_app():\n  app = Flask(__name__)")],
            "Flask|flaskr:create_app()||/",
        ),
        (
            &[("src/shop/main.py", "api = FastAPI()"), ("alembic.ini", "")],
            "FastAPI with migrations|${port} shop.main:api||/openapi.json",
        ),
        (&[("server.py", "grpc.server(pool)")], "Python with gRPC|venv/bin/python server.py||"),
        (
            &[npm(r#"{"scripts": {"start": "node-red --userDir ."}}"#)],
            "Node.js|node_modules/.bin/node-red --userDir .||/",
        ),
        (&[("adminer.php", "")], "PHP|||/"),
        (&[("wp-login.php", "")], "WordPress|||/wp-login.php"),
        (
            &[
                ("public/index.php", ""),
                ("artisan", ""),
                ("bootstrap/app.php", "health: '/up',"),
                vite,
            ],
            "Laravel with migrations|||/up",
        ),
        (
            &[
                ("bin/console", ""),
                ("composer.json", r#"{"require": {"symfony/framework-bundle": "7"}}"#),
            ],
            "Symfony|||/",
        ),
        (
            &[
                ("config.ru", ""),
                ("Gemfile", ""),
                ("config/application.rb", ""),
                ("config/routes.rb", "get \"up\" => 'x'"),
            ],
            "Rails|bundle exec puma --bind tcp://${listen_ip}:${port}||/up",
        ),
        (&[("config.ru", "")], "a Rack application|puma --bind tcp://${listen_ip}:${port}||/"),
        (&[("_config.yml", ""), ("Gemfile", "gem 'jekyll'")], "Jekyll||_site|/"),
        (
            &[
                npm(r#"{"scripts": {"start": "node src/a.js"}}"#),
                ("src/a.js", "app.get('/health', f)"),
                ("Dockerfile", ""),
            ],
            "Node.js|node src/a.js||/health",
        ),
        (
            &[npm(r#"{"scripts": {"start": "nodemon server.js"}}"#), ("server.js", "app.listen()")],
            "Node.js|node server.js||/",
        ),
        (
            &[
                npm(r#"{"scripts": {"start": "node --watch server.js"}}"#),
                ("server.js", "app.listen()"),
            ],
            "Node.js|node server.js||/",
        ),
        (
            &[npm(r#"{"scripts": {"start": "webpack serve --open", "build": "webpack"}}"#)],
            "a static site that npm builds||dist|/",
        ),
        (
            &[
                npm(r#"{"scripts": {"start": "node dev.js", "start:prod": "node a.js"}}"#),
                ("tools/app.py", "Flask()"),
            ],
            "Node.js|node a.js||/",
        ),
        (
            &[
                npm(
                    r#"{"scripts": {"start": "node scripts/start.js", "build": "node scripts/build.js"}}"#,
                ),
                ("scripts/start.js", "require('webpack-dev-server')"),
            ],
            "a static site that npm builds||build|/",
        ),
        (
            &[
                ("app.py", "app = create_app()\napp.run(debug=True)"),
                ("shop/factory.py", "Flask(name)"),
            ],
            "Flask|--workers 3 app:app||/",
        ),
        (&[vite, ("index.html", ""), ("rector.php", "")], "a static site that npm builds||dist|/"),
        (&[next, ("pages/api/health.ts", "")], "Next.js|next start||/api/health"),
        (
            &[next, ("next.config.mjs", "output: 'standalone'")],
            "Next.js with standalone output|node server.js|.next/standalone|/",
        ),
        (&[next, ("next.config.js", "output: \"export\"")], "Next.js with a static export||out|/"),
        (
            &[npm(r#"{"dependencies": {"nuxt": "3"}, "scripts": {"build": "nuxt build"}}"#)],
            "Nuxt|node server/index.mjs|.output|/",
        ),
        (
            &[npm(
                r#"{"dependencies": {"@nestjs/core": "11"}, "scripts": {"start": "nest start"}}"#,
            )],
            "NestJS|node dist/main||/",
        ),
        (
            &[
                npm(r#"{"scripts": {"start": "ng serve", "build": "ng build"}}"#),
                ("angular.json", angular),
            ],
            "Angular||dist/app/browser|/",
        ),
        (&[npm(r#"{"scripts": {"start": "astro dev", "build": "astro build"}}"#)], "Astro||dist|/"),
        (
            &[npm(r#"{"scripts": {"start": "gatsby develop", "build": "gatsby build"}}"#)],
            "Gatsby||public|/",
        ),
        (
            &[npm(r#"{"scripts": {"start": "eleventy --serve", "build": "eleventy"}}"#)],
            "Eleventy||_site|/",
        ),
        (
            &[npm(r#"{"scripts": {"docs:build": "vitepress build docs"}}"#)],
            "VitePress||docs/.vitepress/dist|/",
        ),
        (
            &[npm(r#"{"scripts": {"start": "remix-serve ./build/index.js"}}"#)],
            "React Router or Remix|.bin/remix-serve ./build/index.js||/",
        ),
        (&[npm(r#"{"devDependencies": {"@sveltejs/kit": "2"}}"#)], "SvelteKit|node build||/"),
        (
            &[npm(
                r#"{"scripts": {"build": "vite build"}, "dependencies": {"@tanstack/react-start": "1"}}"#,
            )],
            "TanStack Start|node server/index.mjs|.output|/",
        ),
        (&[("hugo.toml", "baseURL = 'x'"), ("content/a.md", ""), ("go.mod", "")], "Hugo||public|/"),
        (&[("mkdocs.yml", "")], "MkDocs||site|/"),
        (
            &[("pom.xml", "spring-boot-starter-actuator")],
            "Spring Boot|java -jar app.jar|dist|/actuator/health",
        ),
        (
            &[("go.mod", ""), ("cmd/api/main.go", "mux.HandleFunc(\"GET /healthz\", f)")],
            "Go|./server|dist|/healthz",
        ),
        (&[("Cargo.toml", "[package]\nname = \"shop\"")], "Rust|./server|dist|/"),
        (&[("Dockerfile", "FROM nginx\ncopy . /www\n"), ("index.html", "")], "a Dockerfile|||/"),
        (&[("index.html", "")], "a static site|||/"),
    ];
    for (files, expected) in kinds {
        let (proposal, file) = propose_for(files);
        let [kind, command, output, path] = expected.split('|').collect::<Vec<_>>()[..] else {
            panic!()
        };
        let (spec, text) = (file.spec.unwrap(), proposal.to_toml());
        let probe = match path {
            "" => ReadinessProbe::Grpc("127.0.0.1:${port}".to_owned()),
            path => ReadinessProbe::Http(format!("http://127.0.0.1:${{port}}{path}")),
        };
        assert_eq!((proposal.description().as_str(), &spec.ready.probe), (kind, &probe));
        let command_line = spec.run.command.join(" ");
        assert!(
            command_line.ends_with(command) && command_line.is_empty() == command.is_empty(),
            "{text}"
        );
        assert_eq!(
            file.build.as_ref().and_then(|it| it.output()).map_or("", |it| it.as_str()),
            output
        );
        assert!(!spec.needs_custom_unit() && !spec.ready.http_options.accepts(302), "{text}");
        assert_eq!(file.exclude.contains(&".env".to_owned()), kind != "Symfony");
    }
}

#[test]
fn ignored_paths_are_excluded_unless_they_are_build_output() {
    let (_, file) = propose_for(&[
        ("package.json", r#"{"scripts": {"start": "node dist/server.js"}}"#),
        (".gitignore", "*.pem\nnode_modules\ndist\nnotes/\n*.log"),
        ("config/tls [1].pem", ""),
        ("config/app.json", ""),
        ("notes/a", ""),
        ("debug.log", ""),
        ("dist/server.js", ""),
        ("node_modules/a/key.pem", ""),
    ]);
    assert_eq!(
        file.exclude[file.exclude.len() - 3..],
        ["/coverage/", r"/config/tls\ \[1\].pem", "/notes/"]
    );
}

#[test]
fn wordpress_keeps_its_ignored_core_and_leaves_out_ignored_secrets() {
    let (_, file) = propose_for(&[
        (".gitignore", "wp-*"),
        ("wp-login.php", ""),
        ("wp-admin/a.php", ""),
        ("wp-config.php.bak", ""),
        ("wp-dump/db.sql", ""),
    ]);
    assert_eq!(file.exclude.last().unwrap(), "/wp-dump/");
    assert!(
        file.exclude.contains(&"/wp-config*".to_owned())
            && !file.exclude.concat().contains("wp-admin")
    );
}

#[test]
fn wp_config_is_released_only_if_tracked_and_without_a_literal_password() {
    let variable = "<?php define( 'DB_PASSWORD', getenv('DB_PASSWORD') );";
    for (settings, script, is_released) in [
        (variable, "git init -q; git add .", true),
        (variable, "git init -q; git add .; echo wp-config.php >.gitignore", true),
        (variable, "git init -q; echo wp-config.php >.gitignore; git add .", false),
        (variable, "true", false),
        ("<?php define('DB_PASSWORD', 'secret');", "git init -q; git add .", false),
    ] {
        let (_root, directory) = project(&[("wp-login.php", ""), ("wp-config.php", settings)]);
        let mut shell = std::process::Command::new("sh");
        assert!(shell.args(["-ec", script]).current_dir(&directory).status().unwrap().success());
        let proposal = propose(&directory, None, DockerfileChoice::Best).unwrap();
        write(&directory, &proposal).unwrap();
        let excluded = baton_files::exclusions::Exclusions::load(&directory).unwrap();
        assert_eq!(!excluded.excludes_file("wp-config.php".as_ref()), is_released, "{script}");
        assert!(excluded.excludes_file("wp-config.php.bak".as_ref()));
        let commands = setup(&proposal).commands.concat();
        assert_eq!(commands.contains("--persist wp-content/uploads "), is_released, "{commands}");
    }
}

#[test]
fn invalid_manifest_is_reported_with_the_reason() {
    let (_root, directory) =
        project(&[("package.json", "{\n\"scripts\": {},\n}"), ("index.html", "")]);
    let rejection = propose(&directory, None, DockerfileChoice::Best).unwrap_err().message;
    assert!(
        rejection.contains("package.json cannot be read: trailing comma at line 3"),
        "{rejection}"
    );
}

#[test]
fn file_names_cannot_inject_shell_commands() {
    let (proposal, _) =
        propose_for(&[("go.mod", ""), ("cmd/a;reboot/main.go", ""), ("cmd/b c/main.go", "")]);
    assert!(proposal.to_toml().contains("go build -o dist/server .\""), "{}", proposal.to_toml());
}

#[test]
fn suggested_import_uses_the_production_env_file() {
    let (proposal, _) =
        propose_for(&[("artisan", ""), ("public/index.php", ""), (".env", "APP_DEBUG=true")]);
    let import = setup(&proposal).commands.pop().unwrap();
    insta::assert_snapshot!(import, @"test ! -s .env.production || baton env import -g my-shop-2 <.env.production");
    assert!(proposal.notes(&setup(&proposal)).concat().contains("values for production"));
}

#[test]
fn django_with_computed_settings_is_detected_and_media_root_is_reported() {
    let (proposal, file) = propose_for(&[
        ("manage.py", "from cms.utils import start\nstart()"),
        ("requirements.txt", "Django>=4.2 ; python_version > '3'"),
        ("cms/wsgi.py", ""),
        ("cms/settings.py", "MEDIA_ROOT = os.path.join(ROOT, *MEDIA_URL.split('/'))"),
    ]);
    assert_eq!(file.spec.unwrap().run.command.last().unwrap(), "cms.wsgi");
    assert!(proposal.unknown().concat().contains("MEDIA_ROOT"));
    assert!(
        setup(&proposal).commands[0].contains("--servers SERVER --port 8000 --second-port 8001")
    );
}

#[test]
fn framework_option_accepts_any_spelling_and_overrides_detection() {
    let (_root, directory) = project(&[("package.json", "{}"), ("index.html", "")]);
    let found = |name| {
        propose(&directory, Some(name), DockerfileChoice::Best).map_err(|failed| failed.message)
    };
    for name in ["nextjs", " Next.js", "next"] {
        let proposal = found(name).unwrap();
        assert!(proposal.to_toml().contains("next/dist/bin/next"));
        assert!(proposal.warnings().concat().contains("does not look like Next.js"));
    }
    assert!(found("flask").unwrap().to_toml().contains("app:app"));
    assert!(found("static").unwrap().warnings().is_empty());
    assert!(found("djngo").unwrap_err().contains("django, "));
    assert!(found("rust").unwrap_err().contains("Cargo.toml"));
}

#[test]
fn sqlite_warning_comes_first_even_with_a_dockerfile() {
    let image = ("Dockerfile", "FROM debian\nCOPY . .\nCMD ./start");
    for (files, driver) in [
        (
            &[(
                "package.json",
                r#"{"main": "a.js", "dependencies": {"express": "5", "better-sqlite3": "12"}}"#,
            )][..],
            "better-sqlite3",
        ),
        (&[("go.mod", "require (\n\tmodernc.org/sqlite v1.3.0\n)")], "modernc.org/sqlite"),
        (
            &[image, ("prisma/schema.prisma", "datasource db {\n  provider = \"sqlite\"\n}")],
            "prisma/sqlite",
        ),
        (
            &[
                image,
                ("src/Api/Api.csproj", "<PackageReference Include=\"Microsoft.Data.Sqlite\" />"),
            ],
            "microsoft.data.sqlite",
        ),
        (
            &[image, ("Cargo.toml", "[dependencies]\nsqlx = { features = ['sqlite'] }")],
            "sqlx/sqlite",
        ),
    ] {
        let (proposal, _) = propose_for(files);
        let first = proposal.notes(&setup(&proposal)).remove(0);
        assert!(first.contains(&format!("SQLite driver, {driver}.")), "{first}");
        assert!(setup(&proposal).commands[0].contains("--second-port"));
    }
    let (indirect, _) = propose_for(&[("go.mod", "require modernc.org/sqlite v1.3.0 // indirect")]);
    assert!(indirect.warnings().is_empty());
}

#[test]
fn generic_notes_become_comments_and_specific_ones_are_listed() {
    let plain =
        [("package.json", r#"{"scripts": {"start": "node a.js"}}"#), ("a.js", "app.listen(PORT)")];
    let (proposal, _) = propose_for(&plain);
    assert_eq!(proposal.notes(&setup(&proposal)), [""; 0]);
    assert!(proposal.to_toml().contains("# baton does not know a health check"));
    let more = [("database/migrations/1_users.ts", ""), ("render.yaml", "")];
    let (proposal, _) = propose_for(&[plain, more].concat());
    let notes = proposal.notes(&setup(&proposal));
    assert!(
        notes[0].contains("database/migrations") && notes[1].starts_with("not used: render.yaml"),
        "{notes:?}"
    );
}
