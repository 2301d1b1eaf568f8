import { createRoot } from "react-dom/client";
import { Chat, id, load } from "./chat.jsx";
import { Inbox } from "./refunds.jsx";

const root = createRoot(document.querySelector("#app"));
if (new URLSearchParams(location.search).has("staff")) {
  document.title = "Staff inbox";
  root.render(<Inbox />);
} else {
  history.replaceState(null, "", `?chat=${encodeURIComponent(id)}`);
  showChat();
}

async function showChat() {
  try {
    root.render(<Chat saved={await load()} />);
  } catch (error) {
    // Waiting doesn't help against a refusal, such as the 410 of an erased account.
    const isFinal = error.status < 500 && ![408, 429].includes(error.status);
    if (isFinal) return root.render(<p role="alert">{error.message}</p>);
    root.render(<p role="alert">The chat could not be loaded. Trying again…</p>);
    setTimeout(showChat, 2000);
  }
}
