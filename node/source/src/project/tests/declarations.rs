//! Tests of proposals that are based on a Dockerfile, a Procfile, or the files of Compose, Fly.io,
//! Kamal and Heroku.

use super::*;

const DOCKERFILE: &str =
    "FROM node:22\nWORKDIR /app\nCOPY . .\nEXPOSE 3000\nCMD [\"node\", \"server.js\"]\n";
const NODE: (&str, &str) = ("package.json", r#"{"scripts": {"start": "node server.js"}}"#);

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|it| text.contains(it)), "{parts:?} are not all in:\n{text}");
}

#[test]
fn the_dockerfile_for_production_is_chosen_with_its_context_and_its_stage() {
    let stages =
        "FROM node AS runner\nCOPY package.json .\nCMD node a\nFROM runner AS dev\nCMD npm run dev";
    let in_backend = "FROM python\nCOPY requirements.txt .\nCMD uvicorn a --port 8001";
    let cases: [(&[_], _); 7] = [
        (&[("Dockerfile", DOCKERFILE)], "dockerfile = \"Dockerfile\"\n\n"),
        (
            &[("Dockerfile", DOCKERFILE), ("Dockerfile.prod", DOCKERFILE)],
            "dockerfile = \"Dockerfile.prod\"\n\n",
        ),
        (
            &[("Dockerfile.dev", DOCKERFILE), ("docker/web.Dockerfile", DOCKERFILE)],
            "dockerfile = \"docker/web.Dockerfile\"\n\n",
        ),
        (&[("Dockerfile", stages)], "target = \"runner\""),
        (
            &[("backend/Dockerfile", in_backend), ("backend/requirements.txt", "")],
            "context = \"backend\"",
        ),
        (
            &[("Dockerfile", "FROM node\nCOPY . .\nCMD [\"npm\", \"run\", \"dev\"]")],
            "command = [\"node\", \"server.js\"]",
        ),
        (
            &[("Dockerfile", "FROM node\nCOPY dist/*.js .\nCMD node a")],
            "command = [\"node\", \"server.js\"]",
        ),
    ];
    for (files, expected) in cases {
        let (proposal, _) = propose_for(&[files, &[NODE, ("server.js", "app.listen()")]].concat());
        assert_has(&proposal.to_toml(), &[expected]);
        let reported =
            proposal.unused_declarations.concat() + proposal.dockerfile().unwrap_or_default();
        assert!(
            files.iter().all(|(path, _)| reported.contains(path) || !path.contains("Dockerfile")),
            "{reported}"
        );
    }
}

#[test]
fn compose_provides_port_probe_volumes_workers_and_migration() {
    let compose = "\u{feff}x-app: &app\r\n  build: { context: ., args: [MODE=live] }\r\n  environment: { DB: /data/shop.db, KEY: '${KEY}' }\r\nservices:\r\n  \
        web:\r\n    <<: *app\r\n    ports: ['${PORT:-80}:8080']\r\n    volumes: ['data:/data', './a.conf:/etc/a.conf:ro']\r\n    cap_add: [NET_ADMIN]\r\n    \
        healthcheck: { test: 'curl -f http://localhost:8080/up' }\r\n  mail_queue: { <<: *app, command: 'node jobs.js \"a b\" $${HOME}' }\r\n  \
        schema: { <<: *app, command: [node, migrate.js] }\r\n  db: { image: 'postgres:17' }\r\n";
    let dockerfile = format!("{DOCKERFILE}ARG MODE");
    let (proposal, file) = propose_for(&[
        ("Dockerfile", &dockerfile),
        ("compose.yaml", compose),
        (".env.example", "# A=1\nexport TOKEN=<yours>\n"),
    ]);
    assert_has(
        &proposal.to_toml(),
        &["port = 8080", "${port}/up", "DB = \"/data/shop.db\"", "args = [\"MODE=live\"]"],
    );
    assert_has(&setup(&proposal).commands.concat(), &["--kind docker", "--persist /data "]);
    assert_has(
        &proposal.unused_declarations.concat(),
        &["service db (postgres:17)", "cap_add", "/etc/a.conf", "EXPOSE 3000"],
    );
    assert_eq!(Vec::from_iter(&proposal.variables), ["KEY", "TOKEN"]);
    let spec =
        baton_spec::service::fill(&file.spec.unwrap(), &[("port".into(), "1".into())].into())
            .unwrap();
    assert_eq!(spec.tasks[0].command, ["node", "migrate.js"]);
    assert_eq!(
        spec.workers[&"mail-queue".parse().unwrap()].command,
        ["sh", "-c", "node jobs.js \"a b\" ${HOME}"]
    );
}

#[test]
fn compose_for_development_gives_no_command_and_no_volume() {
    let compose = "services:\n  web: { build: ., command: npm run dev, volumes: ['.:/app', 'cache:/cache'] }\n  jobs: { build: ., command: nodemon jobs }";
    let (proposal, file) =
        propose_for(&[("Dockerfile", DOCKERFILE), ("docker-compose.yml", compose)]);
    let spec = file.spec.unwrap();
    assert!(
        spec.workers.is_empty()
            && spec.run.command.is_empty()
            && !setup(&proposal).commands.concat().contains("--persist")
    );
    assert_has(&proposal.unused_declarations.concat(), &["npm run dev", "/cache", "nodemon jobs"]);
}

#[test]
fn fly_and_kamal_provide_port_probe_volumes_and_commands() {
    let fly = "[deploy]\nrelease_command = 'bin/migrate'\n[processes]\napp = 'node a'\njob = 'bin/jobs'\n[mounts]\ndestination = '/data'\n\
               [http_service]\ninternal_port = 81\n[[http_service.checks]]\npath = '/ok'\n[[statics]]\nguest_path = '/p'";
    let kamal = "service: shop\nimage: <%= ENV['I'] %>\nservers:\n  web: { hosts: [a], cmd: node a }\n  job: { hosts: [a], cmd: bin/jobs }\n\
                 proxy: { app_port: 81, healthcheck: { path: /ok } }\nvolumes: ['v:/data']\naccessories: { db: { image: mysql } }";
    for (file, named) in
        [(("fly.toml", fly), "statics"), (("config/deploy.yml", kamal), "accessory db")]
    {
        let (proposal, _) = propose_for(&[("Dockerfile", DOCKERFILE), file]);
        assert_has(
            &proposal.to_toml(),
            &["port = 81", "${port}/ok", "[\"bin/jobs\"]", "[\"node\", \"a\"]"],
        );
        assert_eq!(proposal.to_toml().contains("bin/migrate"), file.0 == "fly.toml");
        assert_has(&setup(&proposal).commands.concat(), &["--persist /data "]);
        assert_has(&proposal.unused_declarations.concat(), &[named]);
    }
}

#[test]
fn plain_process_uses_the_procfile_and_reports_container_settings() {
    let procfile = "web: gunicorn mysite.wsgi\nrelease: python manage.py migrate\nworker: celery -A mysite worker -B\nredis: redis-server";
    let files = [
        MANAGE,
        ("mysite/celery.py", ""),
        ("Procfile", procfile),
        ("Dockerfile", DOCKERFILE),
        ("fly.toml", "[deploy]\nrelease_command = '/app/seed'"),
    ];
    let (_root, directory) = project(&files);
    let proposal = propose(&directory, None, DockerfileChoice::Plain).unwrap();
    let spec = parse(&proposal.to_toml()).unwrap().spec.unwrap();
    let commands =
        spec.workers.values().map(|it| &it.command).chain(spec.tasks.iter().map(|it| &it.command));
    assert_eq!(
        Vec::from_iter(commands.map(|it| it.join(" "))),
        ["venv/bin/celery -A mysite worker -B", "venv/bin/python manage.py migrate"]
    );
    assert_has(
        &proposal.unused_declarations.concat(),
        &["redis-server", "/app/seed", "Dockerfile"],
    );
}

#[test]
fn invalid_declaration_files_are_reported() {
    let (proposal, _) = propose_for(&[
        ("Dockerfile", DOCKERFILE),
        ("compose.yml", "services: [\n"),
        ("fly.toml", "="),
    ]);
    assert_has(
        &proposal.unused_declarations.concat(),
        &["compose.yml, which cannot be read", "fly.toml, which cannot be read"],
    );
}

#[test]
fn unusable_commands_and_missing_build_steps_are_reported() {
    let dockerfile = "FROM golang AS release\nCOPY . .\nCMD serve\nFROM scratch AS artifacts\nCOPY --from=release /a /";
    let compose = "services:\n  web: { build: ., command: 'wait-for db:5432 -- serve' }\n  db: { image: postgres }";
    let (proposal, file) = propose_for(&[
        ("Dockerfile", dockerfile),
        ("compose.yml", compose),
        ("ui/package.json", r#"{"scripts": {"build": "vite"}}"#),
    ]);
    assert!(file.spec.unwrap().run.command.is_empty());
    assert_has(
        &[proposal.to_toml(), proposal.unused_declarations.concat(), proposal.unknown().concat()]
            .concat(),
        &["target = \"release\"", "wait-for", "ui/package.json"],
    );
}

#[test]
fn one_off_services_and_debug_ports_are_not_used() {
    let compose = "services:\n  web: { build: ., ports: ['9229:9229', '80:3000'] }\n  seed: { build: ., command: node seed.js }\n  jobs: { build: ., command: once, restart: 'no' }";
    let dockerfile = format!("{DOCKERFILE}ENTRYPOINT [\"./serve\"]");
    let (proposal, file) = propose_for(&[
        ("Dockerfile", &dockerfile),
        ("compose.yml", compose),
        ("Procfile", "worker: node mail.js"),
    ]);
    let spec = file.spec.unwrap();
    assert_eq!(
        Vec::from_iter(spec.workers.values().map(|it| it.command.join(" "))),
        ["node mail.js"]
    );
    assert!(
        spec.container.unwrap().bypass_entrypoint && proposal.to_toml().contains("port = 3000")
    );
    assert_has(&proposal.unused_declarations.concat(), &["seed.js", "`once`", "port 9229"]);
}

#[test]
fn procfile_web_line_is_used_unless_it_needs_another_platform() {
    let django = [MANAGE, ("mysite/settings.py", "STATIC_ROOT = 'x'")];
    let (jar, go) = ([("pom.xml", "spring-boot")], [("go.mod", ""), ("main.go", "package main")]);
    let cases: [(&[_], _, _); 11] = [
        (
            &django,
            "daphne -p $PORT mysite.asgi:application",
            "venv/bin/daphne -p ${port} mysite.asgi:application",
        ),
        (
            &django,
            "python manage.py migrate && ./manage.py collectstatic --no-input; gunicorn a.wsgi",
            "venv/bin/gunicorn a.wsgi",
        ),
        (
            &django,
            "./warm && gunicorn -w $N a.wsgi",
            "sh -c PATH=$PWD/venv/bin:$PATH; ./warm && exec gunicorn -w $N a.wsgi",
        ),
        (&django, "bin/start-nginx gunicorn a.wsgi", "--workers 3 mysite.wsgi"),
        (&django, "python manage.py runserver", "--workers 3 mysite.wsgi"),
        (
            &[("requirements.txt", "aiohttp"), ("package.json", "{}")],
            "python -m shop --port ${PORT:-80}",
            "venv/bin/python -m shop --port ${port}",
        ),
        (
            &[("package.json", r#"{"scripts": {"build": "vite build"}}"#)],
            "node serve.js",
            "node serve.js",
        ),
        (&[("index.html", ""), ("serve.py", "")], "python3 serve.py", "python3 serve.py"),
        (&[NODE], "npm start", "node server.js"),
        (&jar, "java -Xmx1g -jar target/shop-1.0.jar --a", "java -Xmx1g -jar app.jar --a"),
        (&go, "bin/shop serve --port $PORT", "./server serve --port ${port}"),
    ];
    for (files, line, expected) in cases {
        let procfile = format!("web: {line}");
        let (proposal, file) = propose_for(&[files, &[("Procfile", procfile.as_str())]].concat());
        let run = file.spec.unwrap().run;
        assert!(run.command.join(" ").ends_with(expected), "{}", proposal.to_toml());
        assert_eq!(
            proposal.unused_declarations.concat().contains("of Procfile"),
            expected.contains("--workers 3"),
            "{line}"
        );
        assert!(run.env.contains_key("PORT") || expected.contains("--workers 3"));
    }
}

#[test]
fn app_json_provides_settings_and_secrets_and_the_rest_is_reported() {
    let declared = r#"{"name": "Shop", "addons": ["heroku-postgresql:mini"], "scripts": {"postdeploy": "./seed"}, "cron": [{"command": "x"}],
        "env": {"SECRET_KEY": {"generator": "secret"}, "API_TOKEN": {"value": "abc"}, "HOST": {"value": "your-site"},
                "DJANGO_SETTINGS_MODULE": {"value": "mysite.live"}, "GREETING": "${hi}"}}"#;
    let (proposal, file) =
        propose_for(&[MANAGE, ("mysite/live.py", "STATIC_ROOT = 'x'"), ("app.json", declared)]);
    assert_has(
        &proposal.to_toml(),
        &["DJANGO_SETTINGS_MODULE = \"mysite.live\"", "--settings mysite.live"],
    );
    assert_eq!(file.spec.unwrap().run.env["GREETING"], "$${hi}");
    assert_eq!(Vec::from_iter(&proposal.variables), ["API_TOKEN", "DATABASE_URL", "HOST"]);
    assert_has(&setup(&proposal).commands.concat(), &["| baton env set SECRET_KEY"]);
    assert_has(&proposal.unused_declarations.concat(), &["heroku-postgresql", "./seed", "cron"]);
    assert!(propose_for(&[NODE, ("app.json", r#"{"expo": {}}"#)]).0.unused_declarations.is_empty());
}

#[test]
fn compose_commands_keep_their_volumes_variables_and_port() {
    let compose = "services:\n  web: { build: ., command: 'node server.js --port ${PORT}', environment: [ROLE=web] }\n  \
        worker: { build: ., command: [node, jobs.js, '${QUEUE}'], volumes: ['spool:/spool'], environment: [ROLE=jobs, MAIL_PASSWORD=x], mem_limit: 1g }";
    let (proposal, file) = propose_for(&[("Dockerfile", DOCKERFILE), ("compose.yml", compose)]);
    let spec =
        baton_spec::service::fill(&file.spec.unwrap(), &[("port".into(), "1".into())].into())
            .unwrap();
    assert_eq!(spec.run.command, ["sh", "-c", "node server.js --port ${PORT}"]);
    let worker = spec.workers.values().next().unwrap();
    assert_eq!(worker.command[2], r#"exec "node" "jobs.js" "${QUEUE}""#);
    assert_eq!((spec.run.env["PORT"].as_str(), worker.env["ROLE"].as_str()), ("3000", "jobs"));
    assert_eq!(Vec::from_iter(&proposal.variables), ["MAIL_PASSWORD", "QUEUE", "ROLE"]);
    assert_has(
        &(setup(&proposal).commands.concat() + &proposal.unused_declarations.concat()),
        &["--persist /spool ", "mem_limit"],
    );
}

#[test]
fn a_dockerfile_keeps_the_warnings_about_the_application() {
    let (proposal, _) = propose_for(&[
        MANAGE,
        ("mysite/settings.py", "DEBUG = True\nSTATIC_ROOT = 'x'"),
        ("Dockerfile", DOCKERFILE),
    ]);
    let warnings = proposal.warnings().concat();
    assert!(warnings.contains("DEBUG = True") && !warnings.contains("WhiteNoise"), "{warnings}");
}

#[test]
fn plain_release_persists_data_dirs_from_volumes_and_gitignore() {
    let sqlite =
        ("package.json", r#"{"main": "a.js", "dependencies": {"express": "5", "sqlite3": "5"}}"#);
    let image =
        ("Dockerfile", "FROM php\nCOPY . /var/www/app\nVOLUME /var/www/app/files /etc/ssl\nCMD a");
    let flask = ("app.py", "app = Flask(__name__)");
    let cases: [(&[_], _); 5] = [
        (&[sqlite, (".gitignore", "node_modules\nvar")], Some("var")),
        (&[("index.php", ""), ("data/users/.gitignore", "*\n!.gitignore")], Some("data")),
        (&[("index.php", ""), ("files/.keep", ""), image], Some("files")),
        (&[flask, (".gitignore", "var/\ninstance/\nmedia")], None),
        (&[("index.html", ""), ("data/a.txt", ""), (".gitignore", "data")], None),
    ];
    for (files, kept) in cases {
        let (_root, directory) = project(files);
        let create =
            setup(&propose(&directory, None, DockerfileChoice::Plain).unwrap()).commands.remove(0);
        let paths = create.split_once("--persist ").and_then(|(_, rest)| rest.split(' ').next());
        assert_eq!(paths, kept, "{files:?}");
    }
}
