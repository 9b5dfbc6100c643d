mod data;
mod declared;
mod runtimes;
mod setups;

use baton_spec::service::{ReadinessProbe, ServiceFile, parse};

use super::knowledge::{Condition, Rule};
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

/// Returns the proposal for a project with these files, and its file as baton reads it.
fn proposed(files: &[(&str, &str)]) -> (Proposal, ServiceFile) {
    let (_root, directory) = project(files);
    let proposal = propose(&directory, None, Wanted::Best).unwrap();
    let path = write(&directory, &proposal).unwrap();
    assert!(write(&directory, &proposal).unwrap_err().message.contains("stays as it is"));
    let file = parse(&std::fs::read_to_string(path).unwrap()).unwrap();
    assert_eq!(file.service.as_ref().unwrap().as_str(), "my-shop-2");
    assert!(setup(&proposal).node_toml.parse::<toml::Table>().is_ok());
    (proposal, file)
}

/// Returns the commands for a proposal, without a mesh.
fn setup(proposal: &Proposal) -> setup::Setup {
    proposal.setup(Path::new("/nowhere"), &setup::Mesh::default())
}

const MANAGE: (&str, &str) =
    ("manage.py", "os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'mysite.settings')");

#[test]
fn each_entry_has_valid_patterns_and_uses_entries_that_exist() {
    fn check(rule: &Rule, all: &Knowledge) {
        for condition in &rule.when {
            if let Condition::Search(search) = condition {
                search.has.iter().for_each(|it| _ = recognition::pattern(it).unwrap());
            }
        }
        assert!(rule.uses.iter().all(|it| all.shared.contains_key(it)), "{:?}", rule.uses);
        rule.first.iter().chain(&rule.also).for_each(|it| check(it, all));
    }
    let all = Knowledge::load().unwrap();
    all.frameworks.iter().chain(all.shared.values()).for_each(|it| check(it, &all));
}

#[test]
fn django_is_probed_at_its_health_check_under_an_allowed_name() {
    let (proposal, file) = proposed(&[
        MANAGE,
        (
            "mysite/settings.py",
            "ALLOWED_HOSTS = [\".shop.example\"]\r\nSTATIC_ROOT = BASE_DIR / 'public'\r\nX = {'NAME': BASE_DIR / 'db.sqlite3'}",
        ),
        ("mysite/urls.py", "# path('up', old)\npath('healthz/', view),"),
        ("mysite/celery.py", ""),
        ("package.json", "{,}"),
    ]);
    assert_eq!(proposal.found(), "Django with migrations, Celery, static files");
    assert!(setup(&proposal).node_toml.contains("persist = [\"db.sqlite3\"]"));
    assert_eq!(
        proposal.probe(),
        "http = \"http://127.0.0.1:${port}/healthz/\", host = \"shop.example\""
    );
    let spec = file.spec.unwrap();
    assert_eq!(spec.run.command.last().unwrap(), "mysite.wsgi");
    assert_eq!(spec.assets[0].as_str(), "public");
    assert!(spec.tasks[0].title.each_server);
}

#[test]
fn django_whose_settings_come_from_the_environment_is_not_taken_for_its_manual() {
    let (proposal, file) = proposed(&[
        ("manage.py", "from django.core.management import execute_from_command_line"),
        (
            "diary/settings/base.py",
            "ROOT_URLCONF = 'diary.urls'\nSTATIC_ROOT = 'x'\nSECRET_KEY = os.environ['DIARY_SECRET_KEY']",
        ),
        ("diary/settings/production.example.py", "SECRET_KEY = ''"),
        ("mkdocs.yml", "site_name: Diary"),
    ]);
    assert_eq!(proposal.found(), "Django with migrations, static files");
    assert!(proposal.text().contains("DJANGO_SETTINGS_MODULE = \"diary.settings.base\""));
    assert!(
        format!("{:?}", file.build)
            .contains(" DIARY_SECRET_KEY=build venv/bin/python manage.py collectstatic")
    );
}

#[test]
fn static_files_that_git_has_are_not_collected_again() {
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
        propose(project.path(), None, Wanted::Best).unwrap().text().contains("collectstatic")
    };
    std::fs::write(project.path().join(MANAGE.0), MANAGE.1).unwrap();
    assert!(collects_after(
        "git init -q; mkdir mysite static; echo \"STATIC_ROOT = BASE_DIR / 'static'\" >mysite/settings.py; touch static/staticfiles.json"
    ));
    assert!(!collects_after("git add static"));
}

#[test]
fn django_is_judged_by_its_settings_for_production_alone() {
    let (proposal, _) = proposed(&[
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
            && proposal.text().contains("mysite.settings.production")
    );
}

#[test]
fn only_literal_hosts_and_real_routes_count_and_the_rest_is_named_as_unknown() {
    let (proposal, _) =
        proposed(&[MANAGE, ("mysite/settings.py", "ALLOWED_HOSTS = [os.environ['DJANGO_HOST']]")]);
    assert!(
        !proposal.probe().contains("host") && proposal.text().contains("Assumed: ALLOWED_HOSTS")
    );
    let (proposal, _) = proposed(&[
        ("package.json", "{}"),
        ("server.js", "redis.on('ready', go); redis.get('up'); app.listen(port)"),
    ]);
    assert_eq!(proposal.probe(), "http = \"http://127.0.0.1:${port}/\"");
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
    // The files, and then the kind, the command, the output of the build and the path of the probe.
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
            "Rails|bundle exec puma --bind tcp://0.0.0.0:${port}||/up",
        ),
        (&[("config.ru", "")], "a Rack application|puma --bind tcp://0.0.0.0:${port}||/"),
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
    for (files, wanted) in kinds {
        let (proposal, file) = proposed(files);
        let [kind, command, output, path] = wanted.split('|').collect::<Vec<_>>()[..] else {
            panic!()
        };
        let (spec, text) = (file.spec.unwrap(), proposal.text());
        let probe = match path {
            "" => ReadinessProbe::Grpc("127.0.0.1:${port}".to_owned()),
            path => ReadinessProbe::Http(format!("http://127.0.0.1:${{port}}{path}")),
        };
        assert_eq!((proposal.found().as_str(), &spec.ready.probe), (kind, &probe));
        let words = spec.run.command.join(" ");
        assert!(words.ends_with(command) && words.is_empty() == command.is_empty(), "{text}");
        assert_eq!(
            file.build.as_ref().and_then(|it| it.output()).map_or("", |it| it.as_str()),
            output
        );
        assert!(!spec.needs_custom_unit() && !spec.ready.question.accepts(302), "{text}");
        assert_eq!(file.exclude.contains(&".env".to_owned()), kind != "Symfony");
    }
}

#[test]
fn what_git_ignores_is_excluded_unless_the_build_makes_it() {
    let (_, file) = proposed(&[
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
    let (_, file) = proposed(&[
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
fn wordpress_releases_its_settings_only_if_git_has_them_and_the_password_is_a_variable() {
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
        let proposal = propose(&directory, None, Wanted::Best).unwrap();
        write(&directory, &proposal).unwrap();
        let excluded = baton_files::exclusions::Exclusions::of(&directory).unwrap();
        assert_eq!(!excluded.covers_file("wp-config.php".as_ref()), is_released, "{script}");
        assert!(excluded.covers_file("wp-config.php.bak".as_ref()));
        let commands = setup(&proposal).commands.concat();
        assert_eq!(commands.contains("--persist wp-content/uploads "), is_released, "{commands}");
    }
}

#[test]
fn a_file_that_cannot_be_read_is_named_with_the_reason() {
    let (_root, directory) =
        project(&[("package.json", "{\n\"scripts\": {},\n}"), ("index.html", "")]);
    let refusal = propose(&directory, None, Wanted::Best).unwrap_err().message;
    assert!(refusal.contains("package.json cannot be read: trailing comma at line 3"), "{refusal}");
}

#[test]
fn no_name_in_a_project_becomes_a_command_of_the_shell() {
    let (proposal, _) =
        proposed(&[("go.mod", ""), ("cmd/a;reboot/main.go", ""), ("cmd/b c/main.go", "")]);
    assert!(proposal.text().contains("go build -o dist/server .\""), "{}", proposal.text());
}

#[test]
fn the_advice_imports_no_values_for_development() {
    let (proposal, _) =
        proposed(&[("artisan", ""), ("public/index.php", ""), (".env", "APP_DEBUG=true")]);
    let import = setup(&proposal).commands.pop().unwrap();
    assert!(import.contains("env import") && import.ends_with("<.env.production"), "{import}");
    assert!(proposal.findings(&setup(&proposal)).concat().contains("values for production"));
}

#[test]
fn django_with_computed_names_is_known_by_its_dependencies_and_its_uploads_are_named() {
    let (proposal, file) = proposed(&[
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
fn a_named_framework_counts_in_any_spelling_whatever_the_files_show() {
    let (_root, directory) = project(&[("package.json", "{}"), ("index.html", "")]);
    let found =
        |name| propose(&directory, Some(name), Wanted::Best).map_err(|failed| failed.message);
    for name in ["nextjs", " Next.js", "next"] {
        let proposal = found(name).unwrap();
        assert!(proposal.text().contains("next/dist/bin/next"));
        assert!(proposal.warnings().concat().contains("does not look like Next.js"));
    }
    assert!(found("flask").unwrap().text().contains("app:app"));
    assert!(found("static").unwrap().warnings().is_empty());
    assert!(found("djngo").unwrap_err().contains("django, "));
    assert!(found("rust").unwrap_err().contains("Cargo.toml"));
}

#[test]
fn a_sqlite_driver_gets_the_first_warning_also_beside_a_dockerfile() {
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
        let (proposal, _) = proposed(files);
        let first = proposal.findings(&setup(&proposal)).remove(0);
        assert!(first.contains(&format!("SQLite driver, {driver}.")), "{first}");
        assert!(setup(&proposal).commands[0].contains("--second-port"));
    }
    let (indirect, _) = proposed(&[("go.mod", "require modernc.org/sqlite v1.3.0 // indirect")]);
    assert!(indirect.warnings().is_empty());
}

#[test]
fn stock_sentences_are_comments_and_the_list_has_only_what_the_project_shows() {
    let plain =
        [("package.json", r#"{"scripts": {"start": "node a.js"}}"#), ("a.js", "app.listen(PORT)")];
    let (proposal, _) = proposed(&plain);
    assert_eq!(proposal.findings(&setup(&proposal)), [""; 0]);
    assert!(proposal.text().contains("# baton does not know a health check"));
    let more = [("database/migrations/1_users.ts", ""), ("render.yaml", "")];
    let (proposal, _) = proposed(&[plain, more].concat());
    let findings = proposal.findings(&setup(&proposal));
    assert!(
        findings[0].contains("database/migrations")
            && findings[1].starts_with("not used: render.yaml"),
        "{findings:?}"
    );
}
