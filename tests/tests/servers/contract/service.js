// Service for the table of behaviors. service.php answers the same.
const { createHash } = require("crypto");

const sum = (bytes) => createHash("md5").update(bytes).digest("hex");
const seen = {};
const count = (name) => (seen[name] = (seen[name] ?? 0) + 1);

function answer(request, body, response) {
  const url = new URL(`http://service${request.url}`);
  const given = (name) => url.searchParams.get(name);
  const header = (name) => request.headers[name] ?? "";
  switch (given("do")) {
    case "cookies":
      response.setHeader("Set-Cookie", Array.from({ length: 10 }, (_, at) => `c${at}=${"x".repeat(4000)}`));
      return response.end("set");
    case "status":
      response.writeHead(Number(given("code")), { Location: "/next", ETag: '"1"' });
      return response.end(`own page ${given("code")}`);
    case "header":
      return response.end(sum(header(given("name"))) + header(given("name")).slice(0, 40));
    case "gzip":
      response.writeHead(200, { "Content-Encoding": "gzip" });
      return response.end(require("zlib").gzipSync("packed"));
    case "stream":
      response.useChunkedEncodingByDefault = !given("unframed");
      response.writeHead(200, { "Content-Type": given("type") });
      response.write("first\n");
      return setTimeout(() => response.end("last\n"), 60_000);
    case "slow":
      count(given("id"));
      return setTimeout(() => response.end("late"), 63_000);
    case "big":
      return response.end(Buffer.alloc(40 << 20), () => count(given("id")));
    case "die":
      return process.exit(1);
    case "seen":
      return response.end(`${seen[given("id")] ?? 0}`);
    case "client": {
      const claims = Object.keys(request.headers).filter((name) => /^(forwarded|x[-_]forwarded[-_]ssl|x_|x-\w+_)/.test(name));
      return response.end([header("x-forwarded-for"), header("x-forwarded-proto"), header("x-forwarded-port"), ...claims].join(" "));
    }
    default:
      return response.end(`${request.method} ${sum(request.url)} ${sum(body)}`);
  }
}

const server = require("http").createServer({ maxHeaderSize: 1 << 17 }, (request, response) => {
  const parts = [];
  if (request.url.includes("do=begun")) count(new URL(`http://service${request.url}`).searchParams.get("id"));
  request.on("data", (part) => parts.push(part)).on("end", () => answer(request, Buffer.concat(parts), response));
});
server.on("upgrade", (request, socket) => {
  socket.on("error", () => {}).write(`HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: ${request.headers.upgrade}\r\n\r\n`);
});
server.listen(process.argv[2]);
