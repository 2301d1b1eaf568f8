// Keeps a page up to date, moves through the past of a session, and shows times in the zone of the browser.
// Every page also works without this script.

const POLL_MS = 300;
// After a refresh, a page waits this many times as long as that took, so that an open tab costs a node little.
const WAIT_FACTOR = 10;
const TIMEOUT_MS = 5000;
const main = document.querySelector("main");
const pause = document.getElementById("pause");
const offline = document.getElementById("offline");
const TIME_FIELDS = "input[name=since], input[name=until], .search input:is([name=at], [name=compare]):not([type=range], [type=hidden])";
const ZONELESS_TIME = /^(?:today|yesterday|(\d{4}-\d\d-\d\d)(?:[Tt ](\d\d)(:\d\d(?::\d\d(?:\.\d+)?)?)?)?)$/;
// What the server has sent for each part, before its times were changed.
const sent = new WeakMap();
// The other nodes that serve the console, as far as this one has said so.
let others = [];
let isPaused = false;
let isDragging = false;
let loading = null;
let nextRefreshMs = 0;

function prepare(part) {
  sent.set(part, part.innerHTML);
  const today = new Date().toDateString();
  for (const time of part.querySelectorAll("time")) {
    const date = new Date(time.dateTime);
    const dateStyle = date.toDateString() === today ? undefined : "medium";
    time.title = time.textContent;
    time.textContent = date.toLocaleString(undefined, { dateStyle, timeStyle: "medium", hourCycle: "h23" });
  }
  for (const zone of part.querySelectorAll(".zone")) zone.textContent = Intl.DateTimeFormat().resolvedOptions().timeZone;
  // In an address, a time without an offset is UTC. It must stay so if its form is sent again.
  for (const field of part.querySelectorAll(TIME_FIELDS)) {
    if (ZONELESS_TIME.test(field.value.trim())) field.value = `${field.value.trim()} UTC`;
  }
}

// Add the browser's offset to a time that has none. Daylight saving time makes it depend on the date.
function withOffset(text) {
  const match = ZONELESS_TIME.exec(text.trim());
  if (!match) return text;
  const pad = (number) => String(number).padStart(2, "0");
  const day = new Date();
  if (match[0] === "yesterday") day.setDate(day.getDate() - 1);
  const date = match[1] ?? `${day.getFullYear()}-${pad(day.getMonth() + 1)}-${pad(day.getDate())}`;
  const local = `${date}T${match[2] ?? "00"}${match[3] ?? ":00"}`;
  const minutes = -new Date(local).getTimezoneOffset();
  if (Number.isNaN(minutes)) return text;
  const size = Math.round(Math.abs(minutes));
  return `${local}${minutes < 0 ? "-" : "+"}${pad(Math.floor(size / 60))}:${pad(size % 60)}`;
}

// Whether the user would lose something if the part were replaced.
function isInUse(part) {
  const active = document.activeElement;
  const selection = getSelection();
  if (!selection.isCollapsed && part.contains(selection.anchorNode)) return true;
  if (!part.contains(active)) return false;
  return active.type === "range" ? isDragging : active.matches("input, select, textarea");
}

// Replace a part, and keep the focus on the same link or field.
function replace(part, next) {
  const focusable = (root) => [...root.querySelectorAll("a, button, input:not([type=hidden]), select")];
  const active = document.activeElement;
  const index = focusable(part).indexOf(active);
  prepare(next);
  part.replaceWith(next);
  if (index < 0) return;
  const all = focusable(next);
  const same = all.find((element) => active.href && element.href === active.href);
  (same ?? all[Math.min(index, all.length - 1)])?.focus({ preventScroll: true });
}

// Get the page at the present address again, and replace the parts that have changed.
async function refresh() {
  loading?.abort();
  const own = (loading = new AbortController());
  try {
    const signal = AbortSignal.any([own.signal, AbortSignal.timeout(TIMEOUT_MS)]);
    const response = await fetch(location.href, { signal });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (!response.ok) return showProblem(page.querySelector(".note")?.textContent ?? "The page could not be loaded.");
    let isComplete = true;
    for (const next of page.querySelectorAll("main > section")) {
      const part = document.getElementById(next.id);
      if (!part || sent.get(part) === next.innerHTML) continue;
      if (isInUse(part)) isComplete = false;
      else replace(part, next);
    }
    main.dataset.version = isComplete ? page.querySelector("main").dataset.version : "";
    offline.replaceChildren();
  } catch {
    if (!own.signal.aborted) showProblem("The console is not responding.");
  } finally {
    if (loading === own) loading = null;
  }
}

function showProblem(text) {
  main.dataset.version = "";
  const parts = [`${text} This page may be out of date.`];
  if (others.length > 0) parts.push(" Open it on");
  for (const [index, { node, host }] of others.entries()) {
    const link = document.createElement("a");
    // The link leads to the node itself, so it lacks the path of a proxy.
    link.href = `${location.protocol}//${host}/${location.pathname.split("/").pop()}${location.search}`;
    link.textContent = `node ${node}`;
    parts.push(index === 0 ? " " : " or ", link);
  }
  if (others.length > 0) parts.push(".");
  // Screen readers read it after each change.
  const whole = parts.map((part) => part.textContent ?? part).join("");
  if (offline.textContent !== whole) offline.replaceChildren(...parts);
}

function showOutage(text) {
  // The last refresh may have been slow only because of the outage.
  nextRefreshMs = 0;
  showProblem(text);
}

async function poll() {
  try {
    const response = await fetch(main.dataset.poll, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (!response.ok) return showOutage("The cluster is not responding.");
    const present = await response.json();
    others = present.others;
    const startedMs = performance.now();
    if (present.version === main.dataset.version || loading || isPaused || startedMs < nextRefreshMs) return;
    await refresh();
    // A laptop can go to sleep during a refresh.
    nextRefreshMs = performance.now() + WAIT_FACTOR * Math.min(performance.now() - startedMs, TIMEOUT_MS);
  } catch {
    showOutage("The console is not responding.");
  }
}

async function follow() {
  for (;;) {
    if (!document.hidden && !isPaused) await poll();
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

// Show another moment of the same session. Browsers limit how often a page may change its address.
let wanted = null;
async function move(url) {
  const isMoving = wanted !== null;
  wanted = url;
  if (isMoving) return;
  for (let shown = null; shown !== wanted; ) {
    shown = wanted;
    history.replaceState(null, "", shown);
    await Promise.all([refresh(), new Promise((resolve) => setTimeout(resolve, isDragging ? 150 : 0))]);
  }
  wanted = null;
}

document.addEventListener("input", ({ target }) => {
  if (target.type === "range") move(`./session?${new URLSearchParams(new FormData(target.form))}`);
});
document.addEventListener("pointerdown", ({ target }) => (isDragging = target.type === "range"));
for (const end of ["pointerup", "pointercancel"]) document.addEventListener(end, () => (isDragging = false));

document.addEventListener("keydown", (event) => {
  const step = { ArrowLeft: "earlier", ArrowRight: "later" }[event.key];
  const hasModifier = event.altKey || event.ctrlKey || event.metaKey || event.shiftKey;
  const isTyping = event.target.matches("input:not([type=range]), select, textarea");
  if (!step || hasModifier || isTyping || !document.querySelector(".timeline")) return;
  event.preventDefault();
  const link = document.querySelector(`a.${step}`);
  if (link) move(link.href);
});

// Empty fields of a search mean nothing, so they stay out of the address. Its times are in the zone that pages show.
document.addEventListener("formdata", ({ target, formData }) => {
  if (target.method !== "get") return;
  for (const { name, value } of target.querySelectorAll(TIME_FIELDS)) formData.set(name, withOffset(value));
  for (const [name, value] of [...formData]) if (value === "") formData.delete(name);
});

// A second click must not send a change again while the first is under way. The Back button makes the form usable again.
let isSending = false;
document.addEventListener("submit", (event) => {
  if (event.target.method !== "post") return;
  if (isSending) event.preventDefault();
  isSending = true;
});
addEventListener("pageshow", () => (isSending = false));

pause.addEventListener("click", () => {
  isPaused = !isPaused;
  pause.textContent = isPaused ? "Continue" : "Pause page";
});

main.querySelectorAll(":scope > section").forEach(prepare);
if (main.dataset.poll) {
  pause.hidden = false;
  follow();
}
