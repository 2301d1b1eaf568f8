import { useChat } from "@ai-sdk/react";
import { DefaultChatTransport, generateId, getToolName, isToolUIPart } from "ai";
import { lastAssistantMessageIsCompleteWithApprovalResponses } from "ai";
import { Refunds } from "./refunds.jsx";

export const id = new URLSearchParams(location.search).get("chat") ?? generateId();
const url = `/api/chat/${encodeURIComponent(id)}`;

export async function load() {
  const response = await fetch(url);
  // A chat gets its session with the first message.
  if (response.status === 404) return [];
  if (!response.ok) throw Object.assign(new Error(await response.text()), { status: response.status });
  return response.json();
}

export function Chat({ saved }) {
  const chat = useChat({
    id,
    messages: saved,
    resume: saved.at(-1)?.metadata?.open,
    transport: new DefaultChatTransport({
      api: "/api/chat/",
      // The backend has the history, and limits the size of a request.
      prepareSendMessagesRequest: ({ id, messages, trigger, messageId }) => ({
        body: { id, messages: messages.slice(-1), trigger, messageId },
      }),
    }),
    sendAutomaticallyWhen: lastAssistantMessageIsCompleteWithApprovalResponses,
  });
  // The turn ends by itself once it has saved the answer so far. chat.stop() would only disconnect.
  const stop = () => fetch(`${url}/stop`, { method: "POST" });

  const isBusy = chat.status === "submitted" || chat.status === "streaming";
  const last = chat.messages.at(-1);
  const isApproval = last?.parts.some((part) => part.approval);

  function send(event) {
    event.preventDefault();
    chat.sendMessage({ text: event.target.elements.text.value });
    event.target.reset();
  }

  // If only the connection broke, the turn has carried on. Regenerating would run its tools again.
  async function tryAgain() {
    const question = chat.messages.findLast((message) => message.role === "user");
    const known = await load().catch(() => null);
    if (!known) return;
    if (known.some((message) => message.id === `re-${question.id}`)) return location.reload();
    // The same message retries its job, which keeps the finished steps.
    chat.setMessages(chat.messages.slice(0, chat.messages.indexOf(question)));
    chat.sendMessage(question);
  }

  return (
    <>
      <header>
        <h1>Support</h1>
        <a href="/?staff" target="_blank">Staff inbox</a>
        <a href="/">New chat</a>
      </header>
      <main className="chat" tabIndex={0} aria-busy={isBusy}>
        <div role="log" aria-label="Conversation">
          {chat.messages.map((message) => (
            <article key={message.id} className={message.role}>
              {message.parts.map((part, index) => (
                <Part key={index} part={part} isLast={message === last} answer={chat.addToolApprovalResponse} />
              ))}
              {message.metadata?.stopped && <small>Stopped.</small>}
            </article>
          ))}
          {chat.error && <p role="alert">{chat.error.message}</p>}
          {chat.error && <button onClick={tryAgain}>Try again</button>}
          {last && chat.status === "ready" && !isApproval && <button onClick={() => chat.regenerate()}>Regenerate</button>}
        </div>
      </main>
      <footer>
        <Refunds url={`/api/refunds/${encodeURIComponent(id)}`} />
        <form onSubmit={send}>
          <input name="text" aria-label="Message" placeholder="Please refund order A17" required autoFocus />
          {isBusy && <button type="button" onClick={stop}>Stop</button>}
          <button disabled={isBusy} hidden={isBusy}>Send</button>
        </form>
      </footer>
    </>
  );
}

const STATES = { "approval-requested": "please confirm", "output-denied": "cancelled" };

function Part({ part, isLast, answer }) {
  if (part.type === "text") return <p>{part.text}</p>;
  if (!isToolUIPart(part)) return null;
  // A later message cancels an unconfirmed call.
  const state = part.state === "approval-requested" && !isLast ? "output-denied" : part.state;
  const result = STATES[state] ?? part.errorText ?? JSON.stringify(part.output) ?? "…";
  return (
    <>
      <p className="tool">{`${getToolName(part)} ${JSON.stringify(part.input ?? {})} → ${result}`}</p>
      {state === "approval-requested" && (
        <div className="actions">
          <button onClick={() => answer({ id: part.approval.id, approved: true })}>Confirm</button>
          <button onClick={() => answer({ id: part.approval.id, approved: false })}>Cancel</button>
        </div>
      )}
    </>
  );
}
