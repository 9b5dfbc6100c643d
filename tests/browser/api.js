// Usage: api SOCKET. Checks a node's OpenAPI document, and the answer to each GET request against it.

const assert = require("node:assert/strict");
const http = require("node:http");
const { json } = require("node:stream/consumers");
const Ajv = require("ajv/dist/2020");
const { Validator } = require("@seriousme/openapi-schema-validator");

const get = (path) => new Promise((resolve) => http.get({ socketPath: process.argv[2], path }, resolve));

(async () => {
  const document = await json(await get("/v1/openapi.json"));
  assert.deepEqual(await new Validator().validate(document), { valid: true });
  const ids = Object.values(document.paths).flatMap((calls) => Object.values(calls).map((call) => call.operationId));
  assert.equal(new Set(ids).size, ids.length);
  const ajv = new Ajv({ strict: false, validateFormats: false });
  for (const [path, { get: call }] of Object.entries(document.paths)) {
    if (!call?.responses[200].content["application/json"]) continue;
    const response = await get(path.replace("{group}", "web"));
    const { schema } = (call.responses[response.statusCode] ?? call.responses.default).content["application/json"];
    const validate = ajv.compile({ allOf: [schema], components: document.components });
    assert.ok(validate(await json(response)), `${path}: ${JSON.stringify(validate.errors)}`);
    console.log(response.statusCode, path);
  }
})();
