// Keeps a page fresh: fetches it again every two seconds and replaces the parts marked
// `data-live` that have changed. Pauses in hidden tabs, keeps the focus, the scroll position and
// selected text, and reports when the node refuses or stops responding. Without this file a
// reload does the same job.

const PERIOD_MS = 2000;
const TIMEOUT_MS = 6000;
const ACTION_TIMEOUT_MS = 60000;
const FAILURES_UNTIL_NOTICE = 2;

let failures = 0;
let timer = 0;

function schedule() {
  clearTimeout(timer);
  if (!document.hidden && document.querySelector("[data-live]")) {
    timer = setTimeout(refresh, PERIOD_MS);
  }
}

async function refresh() {
  let refusal = "";
  try {
    const response = await fetch(location.href, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (response.ok) {
      const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
      for (const part of document.querySelectorAll("[data-live]")) exchange(part, fresh);
    } else {
      refusal = await reason(response);
    }
    failures = 0;
  } catch {
    failures += 1;
  }
  const notice = document.getElementById("refusal");
  const words = notice.querySelector("span");
  // Screen readers would read it again each time.
  if (words.textContent !== refusal) words.textContent = refusal;
  notice.hidden = !refusal;
  document.getElementById("silence").hidden = failures < FAILURES_UNTIL_NOTICE;
  schedule();
}

async function reason(response) {
  // A proxy between here and the node has its own error responses.
  const problem = await response.json().catch(() => null);
  return problem?.detail ?? `${response.status} ${response.statusText}`;
}

function exchange(part, fresh) {
  const next = fresh.getElementById(part.id);
  if (!next || part.innerHTML === next.innerHTML && part.className === next.className) return;
  if (holdsSelection(part)) return;
  const focused = part.contains(document.activeElement) ? pathTo(document.activeElement, part) : null;
  part.className = next.className;
  part.replaceChildren(...next.childNodes);
  if (focused) follow(focused, part)?.focus({ preventScroll: true });
}

function holdsSelection(part) {
  const selection = document.getSelection();
  return selection !== null && !selection.isCollapsed && selection.containsNode(part, true);
}

function pathTo(element, root) {
  const path = [];
  for (let at = element; at !== root; at = at.parentElement) {
    path.unshift([...at.parentElement.children].indexOf(at));
  }
  return { path, href: element.getAttribute("href") };
}

function follow({ path, href }, root) {
  if (href !== null) return root.querySelector(`[href="${CSS.escape(href)}"]`);
  return path.reduce((at, index) => at?.children[index], root);
}

async function showJoinCommand(button) {
  button.disabled = true;
  const place = document.getElementById("join-command");
  try {
    const response = await fetch("/api/v1/join-command", {
      method: "POST",
      headers: { "X-Peerdisco": "1" },
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    place.querySelector("span").textContent = response.ok
      ? "On the other machine, run:"
      : "Error:";
    place.querySelector("code").textContent = response.ok
      ? (await response.json()).command
      : await reason(response);
  } catch {
    place.querySelector("code").textContent = "The node is not responding.";
  }
  place.hidden = false;
  button.disabled = false;
}

// A button with `data-path` changes something, after a confirmation if it has a question.
// `data-then` is the page to go to; {name} in it is replaced by the name in the response.
async function act(button) {
  const { path, method, question, then } = button.dataset;
  const failure = document.getElementById("failure");
  failure.hidden = true;
  if (question && !(await confirmed(question, button.textContent))) return;
  button.disabled = true;
  let text = "";
  try {
    const response = await fetch(path, {
      method,
      headers: { "X-Peerdisco": "1" },
      signal: AbortSignal.timeout(ACTION_TIMEOUT_MS),
    });
    if (!response.ok) text = await reason(response);
    else if (then?.includes("{name}")) {
      const { name } = await response.json();
      return location.assign(then.replace("{name}", encodeURIComponent(name)));
    } else if (then) return location.assign(then);
  } catch {
    text = "The node is not responding.";
  }
  button.disabled = false;
  failure.querySelector("p").textContent = text;
  failure.hidden = !text;
  clearTimeout(timer);
  await refresh();
}

function confirmed(question, label) {
  const dialog = document.getElementById("confirm");
  document.getElementById("question").textContent = question;
  dialog.querySelector("[value=yes]").textContent = label;
  dialog.showModal();
  // Not "close": it comes with the next frame, and may then answer the next question.
  return new Promise((resolve) => {
    dialog.onsubmit = (event) => resolve(event.submitter.value === "yes");
    dialog.oncancel = () => resolve(false);
  });
}

document.documentElement.classList.add("live"); // shows the buttons that need this file
document.addEventListener("click", (event) => {
  const button = event.target.closest("button[data-path]");
  if (button) act(button);
});
const join = document.getElementById("join");
if (join) {
  join.hidden = false;
  join.addEventListener("click", () => showJoinCommand(join));
}
document.addEventListener("visibilitychange", () => (document.hidden ? schedule() : refresh()));
schedule();
