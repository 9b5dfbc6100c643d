//! Projects whose sources run as they are: Python, Ruby, PHP and Node.js.

use serde_json::Value;

use super::proposal::{Proposal, list, pairs};
use super::{Project, quoted_after};

/// Paths at which applications usually say whether they are ready.
const HEALTH_PATHS: [&str; 4] = ["healthz", "health", "ready", "up"];

/// Returns the first of these paths that a file with routes has in quotes.
fn health_path(routes: &str) -> Option<String> {
    let texts = routes.lines().filter(|line| !line.trim_start().starts_with(['#', '/']));
    let mut texts = texts.flat_map(|line| line.split(['"', '\'']).skip(1).step_by(2));
    let found = texts.find(|text| HEALTH_PATHS.contains(&text.trim_matches('/')))?;
    Some(format!("/{}", found.trim_start_matches('/')))
}

pub(super) fn django(project: &Project) -> Option<Proposal> {
    let manage = project.read("manage.py");
    let (_, rest) = manage.split_once("DJANGO_SETTINGS_MODULE")?;
    let module = rest.split(['"', '\'']).nth(2)?;
    let package = module.split('.').next()?;
    let path = module.replace('.', "/");
    let files = [
        format!("{path}.py"),
        format!("{path}/__init__.py"),
        format!("{package}/settings/base.py"),
    ];
    let settings: String = files.iter().map(|file| project.read(file)).collect();
    let mut it = Proposal::of("Django", &["/.venv/", "/tests/", "*.sqlite3"]);
    let (python, application) = ("venv/bin/python", format!("{package}.wsgi"));
    it.set(
        "run",
        "command",
        list([
            python,
            "-m",
            "gunicorn",
            "--bind",
            "0.0.0.0:${port}",
            "--workers",
            "3",
            &application,
        ]),
    );
    it.guess(format!("gunicorn runs {application} with 3 processes. The settings are {module}, unless DJANGO_SETTINGS_MODULE is set"));
    it.probe(health_path(&project.read(&format!("{package}/urls.py"))).as_deref());
    match quoted_after(&settings, "ALLOWED_HOSTS = [").filter(|host| *host != "*") {
        Some(host) => it.set("ready", "host", host.trim_start_matches('.')),
        None => it.guess("ALLOWED_HOSTS allows 127.0.0.1. If it does not, set host under [ready]"),
    }
    if settings.contains("SECURE_PROXY_SSL_HEADER") {
        it.set("ready", "headers", pairs(&[("X-Forwarded-Proto", "https")]));
    }
    it.add_found("migrations");
    it.add("task", "migrate", &[python, "manage.py", "migrate", "--noinput"]);
    if project.has(&format!("{package}/celery.py")) {
        it.add_found("Celery");
        it.add("worker", "celery", &[python, "-m", "celery", "--app", package, "worker"]);
    }
    let packages = match (project.has("requirements.txt"), project.has("pyproject.toml")) {
        (true, _) => "-r requirements.txt",
        (false, true) => ".",
        (false, false) => "django",
    };
    let install = format!("venv/bin/pip install gunicorn {packages}");
    let mut steps = vec!["python3 -m venv venv", &install];
    if settings.contains("STATIC_ROOT") {
        it.add_found("static files");
        steps.push("venv/bin/python manage.py collectstatic --noinput");
        quoted_after(&settings, "STATIC_ROOT = BASE_DIR /")
            .into_iter()
            .for_each(|root| it.add_assets(root));
        it.guess("collectstatic needs no secret. A build gets no env_file, so give it a dummy value in build.command if it does");
    }
    it.build(&steps);
    it.guess("the server that builds has python3-venv");
    Some(it)
}

pub(super) fn flask_or_fastapi(project: &Project) -> Option<Proposal> {
    let files = ["wsgi.py", "app.py", "main.py", "app/main.py", "app/__init__.py"];
    let found = files.into_iter().find_map(|file| {
        let text = project.read(file);
        let kind = ["Flask", "FastAPI"].into_iter().find(|it| text.contains(&format!("{it}(")))?;
        Some((
            kind,
            file.trim_end_matches("/__init__.py").trim_end_matches(".py").replace('/', "."),
            text,
        ))
    });
    let (kind, module, text) = found?;
    let has_factory = kind == "Flask" && text.contains("def create_app");
    let application = format!("{module}:{}", if has_factory { "create_app()" } else { "app" });
    let server: &[&str] = match kind {
        "Flask" => &["gunicorn", "--bind", "0.0.0.0:${port}", "--workers", "3"],
        _ => &["uvicorn", "--host", "0.0.0.0", "--port", "${port}"],
    };
    let mut it = Proposal::of(kind, &["/.venv/", "/tests/", "/instance/", "*.sqlite3"]);
    it.set("run", "command", list([&["venv/bin/python", "-m"], server, &[&application]].concat()));
    it.guess(format!("the application is {application}"));
    it.probe(health_path(&text).as_deref());
    let packages = if project.has("requirements.txt") {
        "-r requirements.txt".to_owned()
    } else {
        kind.to_lowercase()
    };
    let install = format!("venv/bin/pip install {} {packages}", server.first()?);
    it.build(&["python3 -m venv venv", &install]);
    it.guess("the server that builds has python3-venv");
    Some(it)
}

pub(super) fn ruby(project: &Project) -> Option<Proposal> {
    project.has("config.ru").then_some(())?;
    let is_rails = project.has("config/application.rb");
    let mut it = Proposal::of(
        if is_rails { "Rails" } else { "a Rack application" },
        &["/spec/", "/test/", "*.sqlite3", "/config/master.key"],
    );
    let bundle: &[&str] = if project.has("Gemfile") { &["bundle", "exec"] } else { &[] };
    it.set("run", "command", list([bundle, &["puma", "--bind", "tcp://0.0.0.0:${port}"]].concat()));
    it.set("run", "env", pairs(&[(if is_rails { "RAILS_ENV" } else { "RACK_ENV" }, "production")]));
    it.guess("puma runs the application, and every server has Ruby");
    let routes =
        ["config/routes.rb", "app.rb", "config.ru"].map(|file| project.read(file)).join("\n");
    it.probe(health_path(&routes).as_deref());
    let mut steps = vec![
        "bundle config set --local deployment true",
        "bundle config set --local without development:test",
        "bundle install",
    ];
    if is_rails {
        it.set("ready", "headers", pairs(&[("X-Forwarded-Proto", "https")]));
        it.guess("node.toml has persist = [\"log\", \"storage\", \"tmp\"], where Rails writes, and env_file has its secret key");
    }
    if is_rails && project.has("config/database.yml") {
        it.add_found("migrations");
        it.add("task", "migrate", &["bundle", "exec", "rails", "db:prepare"]);
    }
    if is_rails && project.has("app/assets") {
        it.add_found("assets");
        it.add_assets("public/assets");
        steps
            .push("RAILS_ENV=production SECRET_KEY_BASE=dummy bundle exec rails assets:precompile");
    }
    if project.has("Gemfile") {
        it.build(&steps);
    }
    Some(it)
}

pub(super) fn php(project: &Project) -> Option<Proposal> {
    (project.names_in("").iter().any(|it| it.ends_with(".php")) || project.has("public/index.php"))
        .then_some(())?;
    let (is_laravel, is_wordpress) = (project.has("artisan"), project.has("wp-login.php"));
    let (kind, own): (_, &[_]) = match (is_laravel, is_wordpress) {
        (true, _) => ("Laravel", &["/bootstrap/cache/*.php"]),
        (_, true) => ("WordPress", &["/wp-config.php", "/wp-content/uploads/"]),
        _ => ("PHP", &[]),
    };
    let mut it = Proposal::of(kind, &[&["/tests/", "/node_modules/", "*.sqlite"], own].concat());
    it.section("files");
    if is_wordpress {
        // Without its settings, WordPress redirects each page to its installer. So only 200 counts.
        it.probe(Some("/wp-login.php"));
        it.guess("node.toml has persist = [\"wp-config.php\", \"wp-content/uploads\"] and user = \"www-data\"");
    } else {
        it.probe(quoted_after(&project.read("bootstrap/app.php"), "health:"));
    }
    it.guess("the site is the web server's default one. If it is not, set host under [ready], or the probe asks another site");
    let mut steps = Vec::new();
    if project.has("composer.json") && project.read("composer.json").contains("\"require\"") {
        steps.push("composer install --no-dev --no-interaction --optimize-autoloader");
    }
    if is_laravel {
        laravel(project, &mut it);
        if script(&package(project), "build").is_some() {
            steps.extend([install(project), "npm run build"]);
            it.add_assets("public/build");
        }
    }
    if !steps.is_empty() {
        it.build(&steps);
    }
    Some(it)
}

/// Adds the task, the worker and the paths that Laravel needs.
fn laravel(project: &Project, it: &mut Proposal) {
    let settings = project.read(if project.has(".env") { ".env" } else { ".env.example" });
    let has_sqlite =
        settings.lines().any(|line| line.trim().replace(['"', '\''], "") == "DB_CONNECTION=sqlite");
    it.add_writable("bootstrap/cache");
    it.add_found("migrations");
    it.add("task", "migrate", &["php", "artisan", "migrate", "--force"]);
    if has_sqlite {
        it.run_on_each_server();
        it.guess("the database is SQLite, so each server has its own. For any other, remove each_server from the task");
    }
    if project.has("app/Jobs") {
        it.add_found("a queue");
        it.add("worker", "queue", &["php", "artisan", "queue:work"]);
    }
    let database = if has_sqlite { ", \"database/database.sqlite\"" } else { "" };
    it.guess(format!(
        "node.toml has persist = [\".env\", \"storage\"{database}] and user = \"www-data\""
    ));
}

fn package(project: &Project) -> Value {
    serde_json::from_str(&project.read("package.json")).unwrap_or_default()
}

fn script<'a>(package: &'a Value, name: &str) -> Option<&'a str> {
    package.get("scripts")?.get(name)?.as_str()
}

/// Returns the command that installs the packages by the project's lock file.
fn install(project: &Project) -> &'static str {
    let managers = [
        ("pnpm-lock.yaml", "pnpm install --frozen-lockfile"),
        ("yarn.lock", "yarn install --frozen-lockfile"),
        ("package-lock.json", "npm ci"),
    ];
    managers.into_iter().find(|(file, _)| project.has(file)).map_or("npm install", |it| it.1)
}

pub(super) fn node(project: &Project) -> Option<Proposal> {
    let package = Some(package(project)).filter(Value::is_object)?;
    let mut steps = vec![install(project)];
    steps.extend(script(&package, "build").map(|_| "npm run build"));
    let main = package.get("main").and_then(Value::as_str).into_iter().chain([
        "server.js",
        "index.js",
        "app.js",
    ]);
    let main = main.into_iter().find(|file| project.has(file));
    let start =
        script(&package, "start").map(str::to_owned).or(main.map(|file| format!("node {file}")));
    let is_for_development =
        |start: &String| ["react-scripts", "vite", "ng "].iter().any(|it| start.starts_with(it));
    let Some(start) = start.filter(|start| !is_for_development(start)) else {
        let output =
            if script(&package, "build")?.starts_with("react-scripts") { "build" } else { "dist" };
        let mut it = Proposal::of("a static site that npm builds", &[]);
        it.section("files");
        it.build(&steps);
        it.set("build", "output", output);
        it.add_assets(if output == "build" { "static" } else { "assets" });
        it.guess(format!("the build writes the site into {output}. If you build it yourself, deploy that directory"));
        return Some(it);
    };
    let mut it = Proposal::of("Node.js", &["/test/", "/tests/", "/coverage/"]);
    // Between baton and the service, npm would take the stop signal.
    let is_plain = start.starts_with("node ")
        && start.chars().all(|c| c.is_ascii_alphanumeric() || " ./-_=".contains(c));
    it.set(
        "run",
        "command",
        if is_plain { list(start.split_whitespace()) } else { list(["npm", "start"]) },
    );
    it.set("run", "env", pairs(&[("NODE_ENV", "production"), ("PORT", "${port}")]));
    it.guess("the service listens at the port in the variable PORT, and every server has Node.js");
    let source = start.split_whitespace().last().map(|file| project.read(file)).unwrap_or_default();
    it.probe(health_path(&source).as_deref());
    it.build(&steps);
    Some(it)
}
