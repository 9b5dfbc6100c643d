//! Tests of visits, against a fake service.

use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

/// Start of a page that the fake service keeps extending until the client disconnects.
const ENDLESS: &str = "200 OK\r\ncontent-type: text/html\r\n\r\n<p>";

/// Visits `/` of a service that responds to each path with `respond`. Returns the results, and the
/// requests that the service has received.
async fn visit(respond: fn(&str) -> String) -> (Vec<String>, Vec<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (authority, requests) = (listener.local_addr().unwrap().to_string(), Arc::default());
    let arrived: Arc<Mutex<Vec<String>>> = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = [0; 2048];
            let count = stream.read(&mut request).await.unwrap();
            let request = String::from_utf8_lossy(&request[..count]).into_owned();
            let text = respond(request.split(' ').nth(1).unwrap());
            arrived.lock().unwrap().push(request);
            tokio::spawn(async move {
                let mut next = format!("HTTP/1.1 {text}");
                for round in 0..100_000 {
                    if stream.write_all(next.as_bytes()).await.is_err() || text != ENDLESS {
                        return;
                    }
                    next = String::from_iter(
                        (0..500).map(|it| format!("<img src=/{round}-{it}.png>")),
                    );
                }
            });
        }
    });
    let headers = [("host", "shop.example"), ("cookie", "admin=1")];
    let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let question = HttpProbeOptions { headers, ..HttpProbeOptions::default() };
    let visitor = VisitClient {
        authority,
        options: question,
        site: None,
        user: None,
        timeout: Duration::from_secs(60),
    };
    let stops = visitor.visit(&["/".to_owned()]).await;
    (stops.iter().map(ToString::to_string).collect(), requests.lock().unwrap().clone())
}

fn page(html: &str) -> String {
    format!("200 OK\r\ncontent-type: text/html\r\n\r\n{html}")
}

fn redirect(to: &str) -> String {
    format!("302 Found\r\nlocation: {to}\r\n\r\n")
}

#[tokio::test]
async fn only_same_site_assets_are_fetched_with_the_sites_cookies() {
    let (results, requests) = visit(|path| match path {
        "/" => redirect("http://shop.example/en/home\r\nset-cookie: a=b"),
        "/en/home" => page(
            "<LINK REL='Preload StyleSheet' href=a.css?v=1&amp;w=2><link rel=icon href=/i.ico><a href=/delete>x</a>\
             <!-- <script src=/old.js></script> --><script>document.write('<img src=/no.png>')</script>\
             <script src=//cdn.example/x.js></script><img src='data:,x'><img src=http://shop.example:81/p.png>\
             <template><script src=/{{x}}.js></script></template><base href=/static/><script src=' app.js '></script><img src=ü.png><img src=''>",
        ),
        "/en/a.css?v=1&w=2" => "200 OK\r\n\r\np {}".to_owned(),
        "/static/app.js" => page("<!doctype html>"),
        _ => "404 Not Found\r\n\r\n".to_owned(),
    })
    .await;
    let expected = [
        "/ leads to /en/home, which answers 200",
        "the style sheet /en/a.css answers 200",
        "the script /static/app.js answers with a page in place of the file",
        "the image /static/%C3%BC.png answers 404",
    ];
    assert_eq!((results, requests.len()), (expected.map(String::from).to_vec(), 5));
    for request in requests {
        assert!(request.starts_with("GET ") && request.contains("host: shop.example\r\n"));
        assert!(request.contains("user-agent: baton-visit") && !request.contains("admin"));
        assert_eq!(request.contains("cookie: a=b"), !request.starts_with("GET / "));
    }
}

#[tokio::test]
async fn redirect_to_https_or_another_host_is_not_a_loop() {
    assert_eq!(visit(|_| redirect("/")).await.0, ["/ redirects in a loop"]);
    assert_eq!(visit(|it| redirect(&format!("{it}a"))).await.0, ["/ redirects in a loop"]);
    let (results, requests) = visit(|_| redirect("/\r\nset-cookie: a=b")).await;
    assert_eq!((results.concat().as_str(), requests.len()), ("/ redirects in a loop", 2));
    for respond in
        [|_: &str| redirect("https://shop.example/"), |_: &str| redirect("//sso.example/")]
    {
        let (results, requests) = visit(respond).await;
        assert_eq!((results, requests.len()), (vec!["/ answers 302".to_owned()], 1));
    }
}

#[tokio::test]
async fn endless_page_causes_a_bounded_number_of_requests() {
    let respond = |path: &str| if path == "/" { ENDLESS } else { "200 OK\r\n\r\n" }.to_owned();
    assert_eq!(visit(respond).await.1.len(), 1 + IMAGES_MAX);
}
