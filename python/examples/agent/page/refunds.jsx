import { useEffect, useState } from "react";

// Fetches a list every second. While the backend is unreachable, the last one stays.
function useList(url) {
  const [list, setList] = useState({ items: null, isStale: false });
  useEffect(() => {
    let isActive = true;
    async function poll() {
      const response = await fetch(url).catch(() => null);
      const items = response?.ok ? await response.json().catch(() => null) : null;
      if (!isActive) return;
      setList((last) => ({ items: items ?? last.items, isStale: !items, isRefused: [401, 403].includes(response?.status) }));
      setTimeout(poll, 1000);
    }
    poll();
    return () => (isActive = false);
  }, [url]);
  return list;
}

export function Refunds({ url }) {
  const { items, isStale } = useList(url);
  return (
    <ul aria-label="Refunds" aria-live="polite">
      {items?.map(({ job, order, amount, status }) => (
        <li key={job}>
          <span>{order ? `Refund of ${amount} for ${order}` : "Refund"}</span> <strong>{status}</strong>
        </li>
      ))}
      {isStale && <li>Reconnecting…</li>}
    </ul>
  );
}

export function Inbox() {
  const { items, isStale, isRefused } = useList("/api/inbox");
  const [sent, setSent] = useState(null);
  const [decided, setDecided] = useState([]);
  const [error, setError] = useState("");

  async function answer({ job, id }, approved) {
    setSent(id);
    setError("");
    setDecided((jobs) => [...new Set([job, ...jobs])].slice(0, 10));
    const request = { method: "PUT", headers: { "Content-Type": "application/json" }, body: JSON.stringify(approved) };
    const response = await fetch(`/api/inbox?${new URLSearchParams({ job, question: id })}`, request).catch(() => null);
    if (response?.ok) return;
    const problem = await response?.json().catch(() => null);
    setError(problem?.detail ?? "Your answer may not have arrived. It is safe to send it again.");
    setSent(null);
  }

  if (isRefused) return <p role="alert">Log in as a member of staff to see the inbox.</p>;
  return (
    <>
      <header>
        <h1>Staff inbox</h1>
      </header>
      <main tabIndex={0}>
        <h2>Waiting for you</h2>
        {error && <p role="alert">{error}</p>}
        <ul aria-label="Requests">
          {items?.map((question) => (
            <li key={question.id}>
              <span>{question.customer} asks for a refund of {question.amount} for {question.order}</span>
              <div className="actions">
                <button disabled={sent === question.id} onClick={() => answer(question, true)}>Approve</button>
                <button disabled={sent === question.id} onClick={() => answer(question, false)}>Deny</button>
              </div>
            </li>
          ))}
        </ul>
        {isStale ? <p>Reconnecting…</p> : items?.length === 0 && <p>Nothing to decide.</p>}
        {decided.length > 0 && (
          <>
            <h2>Outcomes</h2>
            <Refunds url={`/api/inbox/outcomes?${new URLSearchParams(decided.map((job) => ["job", job]))}`} />
          </>
        )}
      </main>
    </>
  );
}
