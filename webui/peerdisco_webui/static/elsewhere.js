// When this node is silent: offers the same place on other nodes, and asks which of them respond.

const TIMEOUT_MS = 3000;

const list = document.getElementById("elsewhere");
// The content security policy of this page names the nodes that it had when it was loaded.
const permitted = new Set([...list.querySelectorAll("a")].map((link) => link.dataset.probe));
let isProbing = false;

// Takes the nodes of a fresh copy of the page.
export function remember(fresh) {
  const next = fresh.getElementById(list.id);
  if (next && !list.isEqualNode(next)) list.replaceChildren(...next.childNodes);
}

export async function offer() {
  if (isProbing) return;
  isProbing = true;
  await Promise.all([...list.querySelectorAll("a")].map(check));
  list.querySelector(".none").hidden = list.querySelector("li:not([hidden])") !== null;
  list.querySelector(".some").hidden = !list.querySelector(".none").hidden;
  isProbing = false;
}

async function check(link) {
  link.href = link.origin + location.pathname + location.search + location.hash;
  const { probe } = link.dataset;
  if (!probe || !permitted.has(probe)) return;
  const request = { cache: "no-store", credentials: "omit", signal: AbortSignal.timeout(TIMEOUT_MS) };
  const outcome = await fetch(probe, request).catch((error) => error);
  // A certificate that the browser does not trust yet fails like a refused connection.
  const mayWork = "tls" in link.dataset && outcome.name !== "TimeoutError";
  link.parentElement.hidden = !outcome.ok && !mayWork;
  const note = link.nextElementSibling;
  const words = outcome.ok ? "responds" : "not confirmed";
  if (note.textContent !== words) note.textContent = words;
}
