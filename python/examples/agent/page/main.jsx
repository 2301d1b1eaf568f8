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
  } catch {
    root.render(<p role="alert">The chat could not be loaded. Trying again…</p>);
    setTimeout(showChat, 2000);
  }
}
