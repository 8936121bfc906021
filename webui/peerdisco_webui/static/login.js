// Exchanges the token after # for a session, and leaves no trace of it in the address bar.

const TIMEOUT_MS = 10000;

async function logIn() {
  const token = location.hash.slice(1);
  if (!token) return;
  history.replaceState(null, "", location.pathname);
  try {
    const response = await fetch("/api/v1/login", {
      method: "POST",
      headers: { "X-Peerdisco": "1", Authorization: `Bearer ${token}` },
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    if (response.ok) location.replace("/");
    else say((await response.json()).detail);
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
addEventListener("hashchange", logIn);
logIn();
