use baton_protocol::artifact::service::{Probe, ServiceFile, parse};

use super::*;

/// Returns the kind of a project with these files, and its proposed file as baton reads it.
fn proposed(files: &[(&str, &str)]) -> (String, ServiceFile) {
    let root = tempfile::tempdir().unwrap();
    let directory = root.path().join("My Shop (2)");
    for (path, text) in files {
        std::fs::create_dir_all(directory.join(path).parent().unwrap()).unwrap();
        std::fs::write(directory.join(path), text).unwrap();
    }
    let proposal = propose(&directory, None).unwrap();
    let path = write(&directory, &proposal).unwrap();
    assert!(write(&directory, &proposal).unwrap_err().message.contains("stays as it is"));
    let file = parse(&std::fs::read_to_string(path).unwrap()).unwrap();
    assert_eq!(file.service.as_ref().unwrap().as_str(), "my-shop-2");
    assert!(file.exclude.contains(&".env".to_owned()) && !proposal.guesses.is_empty());
    (proposal.found, file)
}

#[test]
fn django_is_probed_at_its_health_check_under_an_allowed_name() {
    let (found, file) = proposed(&[
        ("manage.py", "os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'mysite.settings')"),
        (
            "mysite/settings.py",
            "ALLOWED_HOSTS = [\".shop.example\"]\r\nSTATIC_ROOT = BASE_DIR / 'public'",
        ),
        ("mysite/urls.py", "# path('up', old)\npath('healthz/', view),"),
        ("mysite/celery.py", ""),
        ("package.json", "{}"),
    ]);
    assert_eq!(found, "Django with migrations, Celery, static files");
    let spec = file.spec.unwrap();
    assert_eq!(spec.ready.probe, Probe::Http("http://127.0.0.1:${port}/healthz/".to_owned()));
    assert_eq!(spec.ready.question.headers["host"], "shop.example");
    assert_eq!(spec.run.command.last().unwrap(), "mysite.wsgi");
    assert_eq!(spec.assets[0].as_str(), "public");
}

#[test]
fn each_kind_of_project_gets_a_file_that_starts_it() {
    let vite = r#"{"scripts": {"build": "vite build", "start": "vite"}}"#;
    let kinds: [(&[_], _, _); 13] = [
        (&[("app.py", "app = Flask(__name__)")], "Flask", "venv/bin/python"),
        (&[("adminer.php", "")], "PHP", ""),
        (&[("wp-login.php", "")], "WordPress", ""),
        (&[("config.ru", ""), ("Gemfile", ""), ("config/application.rb", "")], "Rails", "bundle"),
        (&[("config.ru", "")], "a Rack application", "puma"),
        (
            &[("public/index.php", ""), ("artisan", ""), ("package.json", vite)],
            "Laravel with migrations",
            "",
        ),
        (
            &[("package.json", r#"{"scripts": {"start": "node src/a.js"}}"#), ("Dockerfile", "")],
            "Node.js",
            "node",
        ),
        (&[("package.json", vite), ("index.html", "")], "a static site that npm builds", ""),
        (&[("pom.xml", "spring-boot-starter-actuator")], "Spring Boot", "java"),
        (&[("go.mod", ""), ("cmd/api/main.go", "")], "Go", "./server"),
        (&[("Cargo.toml", "[package]\nname = 'shop'")], "Rust", "./server"),
        (&[("Dockerfile", "FROM nginx\nexpose 80/tcp\n"), ("index.html", "")], "a Dockerfile", ""),
        (&[("index.html", "")], "a static site", ""),
    ];
    for (files, kind, program) in kinds {
        let (found, file) = proposed(files);
        let spec = file.spec.unwrap();
        assert_eq!(
            (found.as_str(), spec.run.command.first().map_or("", String::as_str)),
            (kind, program)
        );
        assert!(!spec.needs_own_unit(), "{kind}");
    }
}
