// usage: node client.cjs URL
// The same as client.py, with the official client for TypeScript. NODE_PATH names the folder with its package.
const { createInterface } = require("node:readline");
const { Client } = require("@modelcontextprotocol/sdk/client/index.js");
const { StreamableHTTPClientTransport } = require("@modelcontextprotocol/sdk/client/streamableHttp.js");

async function main(url) {
  const transport = new StreamableHTTPClientTransport(new URL(url));
  const client = new Client({ name: "test", version: "1" });
  await client.connect(transport);
  await client.listTools();
  console.log(JSON.stringify(transport.protocolVersion));
  for await (const line of createInterface({ input: process.stdin })) {
    const progress = [];
    const onprogress = (event) => progress.push(event.message);
    const result = await client.callTool(JSON.parse(line), undefined, { onprogress });
    console.log(JSON.stringify({ ...result, progress }));
  }
  await client.close();
}

main(process.argv[2]);
