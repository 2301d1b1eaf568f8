// Sends forms to the tool `label` of `shop_tools`, and prints what it has got. The argument is the URL of a node.
const axios = require("axios");
const SwaggerClient = require("swagger-client");

const url = process.argv[2];
const file = (text) => new File([text], "a.png");
const flat = { image: file("png"), tags: ["a,b", "c"], weights: [10, 9], pages: [file("1"), file("2")], sizes: [1] };
const nested = { grid: [[1], [2, 3]], homes: [{ street: "Main" }], table: [{ price: 10 }, { price: 19.99 }] };

async function main() {
  const spec = await (await fetch(`${url}/v1/openapi.json`)).json();
  const client = await SwaggerClient({ spec: { ...spec, servers: [{ url }] } });
  const swagger = await client.execute({
    operationId: "call_label",
    requestContentType: "multipart/form-data",
    requestBody: { ...flat, ...nested },
  });
  const posted = await axios.postForm(`${url}/v1/call/label`, axios.toFormData(flat, new FormData()), { proxy: false });
  console.log(JSON.stringify({ swagger: swagger.body.result, axios: posted.data.result }));
}

main();
