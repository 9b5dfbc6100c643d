//! Java from Debian's packages: a WAR in Tomcat, and a JAR with embedded Tomcat, as in Spring Boot.

use baton_tests::lab::LabServer;

use super::{BAD_VERSION, GalleryApp, start, web_servers};

fn build_war(server: &LabServer, version: &str) {
    let failure =
        if version == BAD_VERSION { "<% response.sendError(500, \"no database\"); %>" } else { "" };
    server.put_file("/root/war/index.jsp", format!("{failure}shop <%= \"{version}\" %>"));
    server.put_file("/root/war/version.txt", format!("shop {version}"));
    server.output("mkdir -p shop && jar cf shop/shop.war -C war .");
}

#[test]
fn a_war_in_tomcat_fails_no_request() {
    let Some(lab) = start() else { return };
    lab.allow_ssh("web1");
    build_war(&lab["web1"], "v0");
    for server in web_servers(&lab) {
        lab["web1"].output(&format!("scp shop/shop.war {}:/var/lib/tomcat10/webapps", server.name));
        server.output("systemctl start tomcat10");
    }
    web_servers(&lab).iter().for_each(|server| server.wait_for("curl -sf localhost:8080/shop/"));
    GalleryApp {
        guide: include_str!("../../../steps/applications/tomcat.txt"),
        port: 8080,
        edit: build_war,
        page: "/shop/",
        file: "/shop/version.txt",
        upload: None,
        is_drained: true,
    }
    .follow_guide(&lab);
}

const MAIN: &str = r#"
import jakarta.servlet.http.*;
import java.nio.file.*;
import org.apache.catalina.startup.Tomcat;
public class Shop extends HttpServlet {
  protected void service(HttpServletRequest request, HttpServletResponse response) throws java.io.IOException {
    var note = Path.of("uploads/note");
    var version = new String(Shop.class.getResourceAsStream("/version.txt").readAllBytes());
    if (request.getRequestURI().equals("/upload")) Files.write(note, request.getInputStream().readAllBytes());
    else if (request.getRequestURI().equals("/note")) response.getWriter().print(Files.readString(note));
    else if (version.contains("xx")) response.sendError(500, "no database");
    else response.getWriter().print(version);
  }
  public static void main(String[] arguments) throws Exception {
    var tomcat = new Tomcat();
    tomcat.setBaseDir(System.getenv("HOME"));
    tomcat.setPort(Integer.parseInt(System.getenv("SERVER_PORT")));
    tomcat.getConnector();
    Tomcat.addServlet(tomcat.addContext("", null), "shop", new Shop()).addMapping("/");
    tomcat.start();
    tomcat.getServer().await();
  }
}
"#;

#[test]
fn java_build_has_a_writable_home() {
    let Some(lab) = start() else { return };
    let web1 = &lab["web1"];
    web1.put_file("/etc/baton/node.toml", "[groups.web]\ndirectory = '/srv/shop'\n");
    // Maven and Gradle find their directories in this way.
    let program = r#"class Build { public static void main(String[] words) throws Exception {
        java.nio.file.Files.createDirectories(java.nio.file.Path.of(System.getProperty("user.home"), ".m2")); } }"#;
    web1.put_file("/root/shop/Build.java", program);
    web1.put_file(
        "/root/shop/baton.toml",
        "service = 'shop'\n[files]\n[build]\ncommand = ['java', 'Build.java']",
    );
    web1.output("systemctl restart baton && baton deploy ./shop --build && test -d /var/cache/baton/web/.m2");
}

#[test]
fn a_jar_fails_no_request() {
    let Some(lab) = start() else { return };
    let web1 = &lab["web1"];
    web1.put_file("/root/Shop.java", MAIN);
    web1.output("mkdir classes shop && cd classes && for jar in embed-core annotations-api; do jar xf /usr/share/java/tomcat10-$jar.jar; done");
    web1.output("rm -f classes/module-info.class && javac -cp classes -d classes Shop.java");
    let edit = |server: &LabServer, version: &str| {
        server.put_file("/root/classes/version.txt", format!("shop {version}"));
        server.output("jar cfe shop/app.jar Shop -C classes .");
    };
    GalleryApp {
        guide: include_str!("../../../steps/applications/jar.txt"),
        port: 8000,
        edit,
        page: "/",
        file: "/version.txt",
        upload: Some(("-d cat $AT/upload", "/note")),
        is_drained: true,
    }
    .follow_guide(&lab);
}
