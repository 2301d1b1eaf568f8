// Failover for a generated client of the HTTP API. See docs/guides/http.md#typescript.
import { EventSourceParserStream } from "eventsource-parser/stream";
import createClient from "openapi-fetch";
import type { components, paths } from "./api.js";

const urls = ["http://127.0.0.1:7301", "http://127.0.0.1:7302", "http://127.0.0.1:7303"];
const connect = (node: number) => createClient<paths>({ baseUrl: urls[node] });
// A healthy node sends a keepalive every 5 seconds.
const SILENCE_MS = 15_000;
type Api = ReturnType<typeof connect>;
type Reply<T> = Promise<{ data?: T; error?: components["schemas"]["Problem"]; response: Response }>;
type Options = { parseAs: "stream"; headers: Record<string, string> };
type Listeners = { job?: (job: components["schemas"]["Job"]) => void; restart?: () => void };
let current = 0;

/** Sends one request. If it may have taken effect, it is retried only if it is a read or has an `Idempotency-Key`. */
export async function send<T>(request: (api: Api) => Reply<T>): Promise<T> {
  return (await tryNodes(request, current)).data;
}

async function tryNodes<T>(request: (api: Api) => Reply<T>, first: number, key: string | null = null) {
  let isRead = false;
  let isCall = false;
  let maybe_done = false;
  for (let node = first, left = 20; ; node = (node + 1) % urls.length) {
    const api = connect(node);
    let timer: ReturnType<typeof setTimeout> | undefined;
    let isSent = false;
    api.use({
      onRequest({ request, options, schemaPath }) {
        request.signal.throwIfAborted();
        isSent = true;
        isCall = schemaPath.startsWith("/v1/call/");
        // The callback may create a new key for each attempt.
        key ??= request.headers.get("Idempotency-Key");
        if (key) request.headers.set("Idempotency-Key", key);
        isRead = request.method === "GET" || request.headers.has("Last-Event-ID");
        if (options.parseAs !== "stream") return request;
        const silence = new AbortController();
        timer = setTimeout(() => silence.abort(), SILENCE_MS);
        return new Request(request, { signal: AbortSignal.any([request.signal, silence.signal]) });
      },
    });
    let isRefused = false;
    const reply = await request(api).catch((error) => {
      if (!isSent) throw new Error(`cannot send the request: ${error}`, { cause: { error, maybe_done } });
      isRefused = error.cause?.code === "ECONNREFUSED";
    });
    clearTimeout(timer);
    current = reply ? node : (node + 1) % urls.length;
    if (reply?.response.ok) return { data: reply.data as T, node, isRead, key };
    maybe_done ||= reply?.error?.maybe_done ?? !isRefused;
    // A retry would only run the slow tool again.
    const hasTimedOut = isCall && reply?.error?.kind === "deadline" && reply.error.maybe_done;
    const isFinal = reply && (reply.response.status < 500 || reply.error?.kind === "lost" || hasTimedOut);
    if (isFinal || (maybe_done && !isRead && !key) || --left === 0)
      throw new Error(reply?.error?.detail ?? "no answer from a node", { cause: { ...reply?.error, maybe_done } });
    await new Promise((resolve) => setTimeout(resolve, 200));
  }
}

/**
 * Yields the messages of a stream, and resumes it on another node if it breaks.
 * A job's stream can restart. Discard its items in `on.restart`; without that listener, a restart is an error.
 */
export async function* follow<T>(open: (api: Api, options: Options) => Reply<ReadableStream | null>, on: Listeners = {}) {
  const options: Options = { parseAs: "stream", headers: {} };
  for (let next = current, tries = 5; tries > 0; tries--) {
    const { data: body, node, isRead, key } = await tryNodes((api) => open(api, options), next, options.headers["Idempotency-Key"]);
    if (key) options.headers["Idempotency-Key"] = key;
    // Without an id or a key, a tool would run again.
    const canReopen = () => isRead || key || "Last-Event-ID" in options.headers;
    const events = untilBroken(body!).pipeThrough(new TextDecoderStream()).pipeThrough(new EventSourceParserStream());
    for await (const { event, id, data } of events) {
      const value = JSON.parse(data);
      if (id) [options.headers["Last-Event-ID"], tries] = [id, 5];
      if (event === "gap" || (event === "restart" && !on.restart)) throw new Error(`the job's stream has a ${event}`);
      if (event === "end" && value.error) throw new Error(value.error.detail, { cause: value.error });
      if (event === "end") return;
      if (event === "problem" && !(canReopen() && ["unavailable", "unknown", "fell_behind"].includes(value.kind)))
        throw new Error(value.detail, { cause: value });
      if (event === "job" || event === "restart") on[event]?.(value);
      if (!event) yield value as T;
    }
    if (!canReopen()) break;
    next = (node + 1) % urls.length;
  }
  throw new Error("the stream has broken", { cause: { maybe_done: true } });
}

/** The bytes of a response, until its connection breaks or falls silent. */
function untilBroken(body: ReadableStream): ReadableStream {
  const reader = body.getReader();
  const cancel = () => reader.cancel().catch(() => {});
  return new ReadableStream({
    cancel,
    async pull(stream) {
      const timer = setTimeout(cancel, SILENCE_MS);
      const chunk = await reader
        .read()
        .catch((error) => {
          if (!(error instanceof TypeError)) throw error; // fetch reports a broken connection in this way
        })
        .finally(() => clearTimeout(timer));
      if (chunk && !chunk.done) stream.enqueue(chunk.value);
      else stream.close();
    },
  });
}
