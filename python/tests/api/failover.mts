// Uses the functions of python/examples/cluster.mts, and kills its node in the middle of a stream, a watch and a job.
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import type { components } from "./api.js";
import { follow, send } from "./cluster.mjs";

type Schemas = components["schemas"];
const [pid, until] = process.argv.slice(2);
const query = { session: "a/../b" };
const params = (key: string) => ({ query, header: { "Idempotency-Key": key } });
const add = async (key: string) => (await send((api) => api.POST("/v1/call/add", { params: params(key) }))).result;
const submit = () => send((api) => api.POST("/v1/submit/halves", { params: params("job"), body: { until } }));

await send((api) => api.PUT("/v1/session", { params: { query } }));
await send((api) => api.POST("/v1/call/weigh", { body: { tree: { size: 1, children: [{ size: 2 }] } } }));
// @ts-expect-error: the size is a number.
await assert.rejects(send((api) => api.POST("/v1/call/weigh", { body: { tree: { size: "1" } } })));
// @ts-expect-error: this tool needs a session.
await assert.rejects(send((api) => api.POST("/v1/call/add", {})));

assert.equal(await add("first"), 1);
const watch = follow<Schemas["Update"]>((api, options) =>
  api.GET("/v1/watch", { ...options, params: { query: { ...query, initial: true } } }),
);
assert.equal((await watch.next()).value?.value, 1);
const stream = follow((api, options) => api.POST("/v1/stream/halves", { ...options, body: { until } }));
const numbers = [(await stream.next()).value, (await stream.next()).value];
const job = await submit();
const progress = follow<Schemas["Job"]>((api, options) =>
  api.GET("/v1/job/progress", { ...options, params: { query: job } }),
);
while ((await progress.next()).value?.progress !== 2);

process.kill(Number(pid), "SIGKILL");
assert.deepEqual(await submit(), job);
writeFileSync(until, "");

assert.deepEqual([await add("first"), await add("second"), await add("third")], [1, 2, 3]);
assert.deepEqual([(await watch.next()).value?.value, (await watch.next()).value?.value], [2, 3]);
await watch.return();
for await (const number of stream) numbers.push(number);
assert.deepEqual(numbers, [1, 2, 3, 4]);
let state;
for await ({ state } of progress);
assert.equal(state, "succeeded");

// This worker dies before the first value, and the tool must not run again.
const path = `${until}.runs`;
await assert.rejects(follow((api, options) => api.POST("/v1/stream/die", { ...options, body: { path } })).next());
assert.equal(readFileSync(path, "utf8"), "ran");

// A browser does not say why a connection has failed, and a new watch must try another node anyway.
let failures = 1;
const inBrowser = (request: Request) => (failures-- > 0 ? Promise.reject(new TypeError("Failed to fetch")) : fetch(request));
const again = follow<Schemas["Update"]>((api, options) =>
  api.GET("/v1/watch", { ...options, fetch: inBrowser, params: { query: { ...query, initial: true } } }),
);
assert.equal((await again.next()).value?.value, 3);
await again.return();

// A turn whose stream breaks before its first event is reopened with its first key.
const keys: (string | null)[] = [];
async function dropFirstBody(request: Request) {
  const response = await fetch(request);
  if (!response.ok || keys.push(request.headers.get("Idempotency-Key")) > 1) return response;
  await response.body?.cancel();
  return new Response("");
}
const turn = follow((api, options) => {
  const headers = { ...options.headers, "Idempotency-Key": crypto.randomUUID() };
  return api.POST("/v1/stream/greet_in_turn", { ...options, headers, fetch: dropFirstBody, params: { query } });
});
const tokens = [];
for await (const token of turn) tokens.push(token);
assert.deepEqual(tokens, ["hello"]);
assert.deepEqual(keys, [keys[0], keys[0]]);

// A call whose outcome is unknown runs once, without a key and with a new key in each attempt.
for (const header of [() => ({}), () => ({ "Idempotency-Key": crypto.randomUUID() })]) {
  writeFileSync(path, "");
  const call = () => ({ params: { query: { ...query, timeout_ms: 3000 }, header: header() }, body: { path } });
  await assert.rejects(send((api) => api.POST("/v1/call/hang", call())));
  assert.equal(readFileSync(path, "utf8"), "ran");
}

// A request that cannot be sent is no outage.
for (const mistake of [{ headers: { name: "Marić" } }, { signal: AbortSignal.abort() }])
  await assert.rejects(send((api) => api.PUT("/v1/session", { params: { query }, ...mistake })), /cannot send/);
