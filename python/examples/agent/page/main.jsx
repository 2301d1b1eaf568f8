import { createRoot } from "react-dom/client";
import { Chat, id, load } from "./chat.jsx";
import { Inbox } from "./refunds.jsx";

const root = createRoot(document.querySelector("#app"));
if (new URLSearchParams(location.search).has("staff")) {
  document.title = "Staff inbox";
  root.render(<Inbox />);
} else {
  history.replaceState(null, "", `?chat=${encodeURIComponent(id)}`);
  load()
    .then((saved) => root.render(<Chat saved={saved} />))
    .catch(() => root.render(<p role="alert">The chat could not be loaded.</p>));
}
