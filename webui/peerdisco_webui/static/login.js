// Exchanges a token for a session: one that is pasted, or the one after #, which leaves no trace
// in the address bar.

const TIMEOUT_MS = 10000;

function followLink() {
  const token = location.hash.slice(1);
  if (!token || location.pathname !== "/login") return; // elsewhere it names a part of the page
  history.replaceState(null, "", location.pathname);
  logIn(token);
}

async function logIn(token) {
  if (!/^[ -~]+$/.test(token)) return say("This is not a valid token. Copy the whole token again.");
  try {
    const response = await fetch("/api/v1/login", {
      method: "POST",
      headers: { "X-Peerdisco": "1", Authorization: `Bearer ${token}` },
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    if (!response.ok) say((await response.json()).detail.replaceAll("`", ""));
    else if (location.pathname === "/login") location.replace("/");
    else location.reload(); // the page that had asked for the login
  } catch {
    say("The node did not respond in time.");
  }
}

function say(text) {
  const words = document.getElementById("words");
  words.textContent = text;
  words.hidden = false;
}

// A link that is opened where this page is already open changes nothing but what is after #.
addEventListener("hashchange", followLink);
document.getElementById("paste").addEventListener("submit", (event) => {
  event.preventDefault();
  logIn(document.getElementById("token").value.trim().split("/login#").at(-1));
});
followLink();
