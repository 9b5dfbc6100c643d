//! Projects of which only the result of a build is released: Java, Go, Rust, images, and static sites.

use super::Project;
use super::proposal::{Proposal, list, pairs};

/// Sets a build that ends with the files of the release in `dist`.
fn build_into_dist(it: &mut Proposal, steps: &[&str]) {
    it.build(&[&["mkdir -p dist"], steps].concat());
    it.set("build", "output", "dist");
}

pub(super) fn java(project: &Project) -> Option<Proposal> {
    let file =
        ["pom.xml", "build.gradle", "build.gradle.kts"].into_iter().find(|it| project.has(it))?;
    let definition = project.read(file);
    let is_spring =
        definition.contains("spring-boot") || definition.contains("springframework.boot");
    let mut it = Proposal::of(if is_spring { "Spring Boot" } else { "Java" }, &[]);
    it.set("run", "command", list(["java", "-jar", "app.jar"]));
    let port = if is_spring { "SERVER_PORT" } else { "PORT" };
    it.set("run", "env", pairs(&[(port, "${port}")]));
    it.guess(format!(
        "the build makes one JAR that can be run, which listens at the port in the variable {port}"
    ));
    it.probe(definition.contains("starter-actuator").then_some("/actuator/health"));
    it.set("ready", "deadline", "3m");
    let tool = |wrapper: &str, plain: &str| {
        if project.has(wrapper) { format!("sh {wrapper}") } else { plain.to_owned() }
    };
    let (build, jars) = match file {
        "pom.xml" => {
            (format!("{} --batch-mode -DskipTests package", tool("mvnw", "mvn")), "target")
        }
        _ => (format!("{} --no-daemon assemble", tool("gradlew", "gradle")), "build/libs"),
    };
    // The JAR with all libraries is the largest one.
    build_into_dist(
        &mut it,
        &[&build, &format!("cp \"$(ls -S {jars}/*.jar | head -n 1)\" dist/app.jar")],
    );
    Some(it)
}

fn program(found: &str, steps: &[&str]) -> Proposal {
    let mut it = Proposal::of(found, &[]);
    it.set("run", "command", list(["./server"]));
    it.set("run", "env", pairs(&[("PORT", "${port}")]));
    it.guess("the program listens at the port in the variable PORT, and needs no other files");
    it.probe(None);
    build_into_dist(&mut it, steps);
    it
}

/// Returns whether a name can stand in a command of the shell as it is.
fn is_plain(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
}

pub(super) fn go(project: &Project) -> Option<Proposal> {
    project.has("go.mod").then_some(())?;
    let command =
        project.names_in("cmd").into_iter().find(|it| is_plain(it) && !project.has("main.go"));
    let package = command.map_or_else(|| ".".to_owned(), |name| format!("./cmd/{name}"));
    let mut it = program("Go", &[&format!("go build -o dist/server {package}")]);
    it.guess(format!("the service is the package {package}"));
    Some(it)
}

pub(super) fn rust(project: &Project) -> Option<Proposal> {
    let manifest: toml::Table = project.read("Cargo.toml").parse().ok()?;
    let named = manifest.get("bin").and_then(|all| all.get(0)).or(manifest.get("package"))?;
    let name = named.get("name")?.as_str().filter(|it| is_plain(it))?;
    Some(program(
        "Rust",
        &["cargo build --release", &format!("cp target/release/{name} dist/server")],
    ))
}

pub(super) fn image(project: &Project) -> Option<Proposal> {
    let file = ["Dockerfile", "Containerfile"].into_iter().find(|it| project.has(it))?;
    let text = project.read(file).to_ascii_uppercase();
    let mut exposed = text.lines().rev().filter_map(|line| line.trim().strip_prefix("EXPOSE "));
    let port = exposed.find_map(|ports| ports.trim().split([' ', '/']).next()?.parse::<u16>().ok());
    let mut it = Proposal::of(&format!("a {file}"), &[]);
    it.section("container");
    match port {
        Some(port) => it.set("container", "port", i64::from(port)),
        None => it.guess(
            "the image listens at the group's port. If it does not, set port under [container]",
        ),
    }
    it.probe(None);
    it.guess("you build the image, and node.toml names an engine under [groups.NAME.container]");
    Some(it)
}

pub(super) fn site(project: &Project) -> Option<Proposal> {
    project.has("index.html").then_some(())?;
    let mut it = Proposal::of("a static site", &[]);
    it.section("files");
    if project.has("assets") {
        it.add_assets("assets");
    }
    it.guess(
        "the web server reads the group's directory, and every file that is not excluded is public",
    );
    Some(it)
}
