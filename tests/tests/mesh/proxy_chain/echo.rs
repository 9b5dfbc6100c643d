//! Services that respond with what they have learned about the client, by HTTP and by FastCGI.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::path::Path;

/// Variables of a request, named as CGI does. WSGI, Rack and PHP all see headers in this form.
type Variables = BTreeMap<String, String>;

/// No chain gets more requests. The threads then end.
const REQUESTS_MAX: usize = 8;

const FASTCGI_END_REQUEST: u8 = 3;
const FASTCGI_PARAMS: u8 = 4;
const FASTCGI_STDIN: u8 = 5;
const FASTCGI_STDOUT: u8 = 6;

fn values(variables: &Variables, names: &str, separator: &str) -> String {
    let value = |name| variables.get(name).map_or("", String::as_str);
    Vec::from_iter(names.split(' ').map(value)).join(separator)
}

fn describe_headers(variables: &Variables) -> String {
    let other = "HTTP_FORWARDED HTTP_CLIENT_IP HTTP_X_FORWARDED_SSL HTTP_X_FORWARDED_SCHEME HTTP_X_FORWARDED_PROTOCOL";
    format!(
        "for={} real={} proto={} host={} port={} other={}",
        values(variables, "HTTP_X_FORWARDED_FOR", ""),
        values(variables, "HTTP_X_REAL_IP", ""),
        values(variables, "HTTP_X_FORWARDED_PROTO", ""),
        values(variables, "HTTP_HOST HTTP_X_FORWARDED_HOST", ","),
        values(variables, "HTTP_X_FORWARDED_PORT", ""),
        values(variables, other, ""),
    )
}

pub(super) fn serve_http(port: u16) {
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().take(REQUESTS_MAX).flatten() {
            let mut variables = Variables::new();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            for line in lines.skip(1).take_while(|line| !line.is_empty()) {
                let (name, value) = line.split_once(": ").unwrap();
                let name = format!("HTTP_{}", name.to_uppercase().replace('-', "_"));
                // Append, so that a second spelling of a header shows.
                variables.entry(name).or_default().push_str(value);
            }
            write!(stream, "HTTP/1.0 200 OK\r\n\r\n{}", describe_headers(&variables)).unwrap();
        }
    });
}

pub(super) fn serve_fastcgi(socket: &Path) {
    let listener = UnixListener::bind(socket).unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().take(REQUESTS_MAX).flatten() {
            let variables = read_parameters(&mut stream);
            let response = format!(
                "Status: 200\r\n\r\n{} php={}",
                describe_headers(&variables),
                values(&variables, "REMOTE_ADDR REQUEST_SCHEME HTTPS SERVER_PORT", ",")
            );
            let records = [
                (FASTCGI_STDOUT, response.as_bytes()),
                (FASTCGI_STDOUT, &[]),
                (FASTCGI_END_REQUEST, &[0; 8]),
            ];
            for (kind, content) in records {
                let [high, low] = u16::try_from(content.len()).unwrap().to_be_bytes();
                stream.write_all(&[&[1, kind, 0, 1, high, low, 0, 0], content].concat()).unwrap();
            }
        }
    });
}

/// Reads a request without a body. Of two parameters with one name, the last counts, as in PHP.
fn read_parameters(stream: &mut impl Read) -> Variables {
    let mut encoded = Vec::new();
    loop {
        let mut header = [0; 8];
        stream.read_exact(&mut header).unwrap();
        let length = usize::from(u16::from_be_bytes([header[4], header[5]]));
        let mut content = vec![0; length + usize::from(header[6])];
        stream.read_exact(&mut content).unwrap();
        match header[1] {
            FASTCGI_PARAMS => encoded.extend(&content[..length]),
            FASTCGI_STDIN => break,
            _ => {}
        }
    }
    let (mut rest, mut variables) = (encoded.as_slice(), Variables::new());
    while !rest.is_empty() {
        let lengths = [read_length(&mut rest), read_length(&mut rest)];
        let [name, value] = lengths
            .map(|length| String::from_utf8(rest.split_off(..length).unwrap().to_vec()).unwrap());
        variables.insert(name, value);
    }
    variables
}

fn read_length(rest: &mut &[u8]) -> usize {
    let bytes = rest.split_off(..if rest[0] < 128 { 1 } else { 4 }).unwrap();
    bytes.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)) & 0x7fff_ffff
}
