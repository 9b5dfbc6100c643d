//! The limits that baton gives nginx.

use baton_tests::lab::LabImage;

const SERVICE: &str = "service = 'shop'\nrun.command = ['node', 'app.js', '${port}']\nready.http = 'http://127.0.0.1:${port}/'\n";

const APP: &str = r"require('http').createServer((_, response) => response.end('shop')).on('upgrade', (_, socket) =>
  socket.on('error', () => {}).write('HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n')).listen(process.argv[2])";

/// Prints the number of WebSockets that are still open, and the status of the front page.
const USERS: &str = "let open = 0
const get = headers => new Promise(done => require('http').get('http://lb1/', {headers, agent: false})
  .on('upgrade', (_, socket) => done(open++, socket.on('error', () => {}).on('close', () => open--).resume()))
  .on('response', response => done(response.statusCode)).on('error', error => done(error.code)))
const user = async () => { for (let i = 0; i < 500; i++) await get({Connection: 'Upgrade', Upgrade: 'websocket'}) }
Promise.all(Array.from({length: 20}, user)).then(() => get({})).then(status => { console.log(open, status); process.exit() })";

#[test]
fn front_page_answers_beside_10000_idle_websockets() {
    let Some(lab) = super::start(LabImage::Standard, &["web1", "lb1"], &[]) else { return };
    let web1 = &lab["web1"];
    web1.put_file("/root/shop/baton.toml", SERVICE);
    web1.put_file("/root/shop/app.js", APP);
    web1.put_file("/root/users.js", USERS);
    web1.output(
        "baton group create web --servers web1 --port 8000 --balancer lb1 --default-server --yes &&
        baton group set web --min-healthy 1s && baton deploy ./shop",
    );
    assert_eq!(web1.output("ulimit -n 16384; timeout 240 node users.js"), "10000 200");
}
