// Follows a watch and a job's stream with python/examples/cluster.mts, while the job restarts and their node freezes.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { follow, send } from "./cluster.mjs";

const [pid, until] = process.argv.slice(2);
const query = { session: "frozen" };
await send((api) => api.PUT("/v1/session", { params: { query } }));

const job = await send((api) => api.POST("/v1/submit/stumble", { params: { query }, body: { until } }));
let items: unknown[] = [];
const stream = follow((api, options) => api.GET("/v1/job/stream", { ...options, params: { query: job } }), {
  restart: () => (items = []),
});
for await (const item of stream) {
  items.push(item);
  writeFileSync(until, "");
}
assert.deepEqual(items, [2]);

await send((api) => api.POST("/v1/call/add", { params: { query } }));
const jobs = new Set();
const watch = follow<{ value: number }>(
  (api, options) => api.GET("/v1/watch", { ...options, params: { query: { ...query, initial: true, jobs: true } } }),
  { job: ({ id }) => jobs.add(id) },
);
assert.equal((await watch.next()).value?.value, 1);
const other = await send((api) => api.POST("/v1/submit/halves", { params: { query }, body: {} }));

process.kill(Number(pid), "SIGSTOP");
try {
  // It starts at the frozen node too.
  const turn = follow((api, options) => {
    const headers = { ...options.headers, "Idempotency-Key": crypto.randomUUID() };
    return api.POST("/v1/stream/greet_in_turn", { ...options, headers, params: { query } });
  });
  const firstToken = turn.next();
  const params = { query, header: { "Idempotency-Key": "write" } };
  const body = { changes: [{ name: "after", add: 7 }] };
  await send((api) => api.POST("/v1/commit", { params, body, signal: AbortSignal.timeout(3000) }));
  assert.equal((await watch.next()).value?.value, 7);
  assert(jobs.has(other.id));
  await watch.return();
  assert.equal((await firstToken).value, "hello");
  assert((await turn.next()).done);
} finally {
  process.kill(Number(pid), "SIGCONT");
}
