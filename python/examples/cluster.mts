// Failover for a generated client of the HTTP API. See docs/guides/http.md.
import { EventSourceParserStream } from "eventsource-parser/stream";
import createClient from "openapi-fetch";
import type { components, paths } from "./api.js";

const urls = ["http://127.0.0.1:7301", "http://127.0.0.1:7302", "http://127.0.0.1:7303"];
const nodes = urls.map((baseUrl) => createClient<paths>({ baseUrl }));
type Api = (typeof nodes)[number];
type Reply<T> = Promise<{ data?: T; error?: components["schemas"]["Problem"]; response: Response }>;
type Options = { parseAs: "stream"; headers: Record<string, string> };
let current = 0;

/** Reads and requests with a key are repeatable. Others are sent again only if they have had no effect. */
export async function send<T>(request: (api: Api) => Reply<T>, isRepeatable = true): Promise<T> {
  let maybe_done = false;
  for (let node = current, left = 20; ; node = (node + 1) % nodes.length) {
    let isRefused = false;
    const reply = await request(nodes[node]).catch((error) => void (isRefused = error.cause?.code === "ECONNREFUSED"));
    current = node;
    if (reply?.response.ok) return reply.data as T;
    maybe_done ||= reply?.error?.maybe_done ?? !isRefused;
    const isFinal = reply && (reply.response.status < 500 || reply.error?.kind === "lost");
    if (isFinal || (maybe_done && !isRepeatable) || --left === 0)
      throw new Error(reply?.error?.detail ?? "no answer from a node", { cause: { ...reply?.error, maybe_done } });
    await new Promise((resolve) => setTimeout(resolve, 200));
  }
}

/** Pass `isRead` for watches, events and job progress. A tool's stream is reopened only after an id, or it would run again. */
export async function* follow<T>(open: (api: Api, options: Options) => Reply<ReadableStream | null>, isRead = false) {
  const options: Options = { parseAs: "stream", headers: {} };
  const canReopen = () => isRead || "Last-Event-ID" in options.headers;
  for (let tries = isRead ? 5 : 1; tries > 0; tries--) {
    const body = await send((api) => open(api, options), canReopen());
    const events = body!.pipeThrough(new TextDecoderStream()).pipeThrough(new EventSourceParserStream());
    try {
      for await (const { event, id, data } of events) {
        const value = JSON.parse(data);
        if (id) [options.headers["Last-Event-ID"], tries] = [id, 5];
        if (event === "restart" || event === "gap") throw new Error(`the job's stream has a ${event}`);
        if (event === "end" && value.error) throw new Error(value.error.detail, { cause: value.error });
        if (event === "end") return;
        if (event === "problem" && !(canReopen() && ["unavailable", "unknown", "fell_behind"].includes(value.kind)))
          throw new Error(value.detail, { cause: value });
        if (!event) yield value as T;
      }
    } catch (error) {
      if (!(error instanceof TypeError)) throw error; // fetch reports a broken connection in this way
    }
  }
  throw new Error("the stream has broken", { cause: { maybe_done: true } });
}
