// Keeps a page fresh: fetches it again and again, and morphs the parts marked `data-live`, so that
// focus, selection, scroll positions, open details and typed text stay. Rows that can move need an
// id. Pauses in hidden tabs, and reports when the node refuses or stops responding.

import { offer, remember } from "./elsewhere.js";
import { SILENT, page } from "./rest.js";

const PERIOD_MS = 1500;
const TIMEOUT_MS = 6000;
const FAILURES_UNTIL_NOTICE = 2;
// The frame is renewed with a page, but is no reason to fetch one.
const PARTS = "[data-live], #caution, #footer";
const THE_USERS = new Set(["open", "value", "checked", "selected", "disabled"]);

let failures = 0;
let timer = 0;
let latest = 0;

function schedule() {
  clearTimeout(timer);
  if (document.hidden || !document.querySelector("[data-live]")) return;
  // By the clock, so that all tabs ask together and the node works once for them.
  const shared = { "X-Peerdisco-Refresh": "1" };
  timer = setTimeout(() => refresh(shared), PERIOD_MS - (Date.now() % PERIOD_MS));
}

export async function refresh(headers = {}) {
  clearTimeout(timer);
  const mine = ++latest;
  const request = { headers, signal: AbortSignal.timeout(TIMEOUT_MS) };
  const fresh = await page(location.href, request).catch((error) => error);
  if (mine !== latest) return;
  const problem = fresh instanceof Error ? fresh.message : "";
  if (!problem) renew(fresh);
  failures = problem === SILENT ? failures + 1 : 0;
  showRefusal(problem === SILENT ? "" : problem);
  document.querySelector("#refusal a").hidden = !fresh.isLoggedOut;
  document.getElementById("silence").hidden = failures < FAILURES_UNTIL_NOTICE;
  if (failures) offer();
  schedule();
}

function showRefusal(text) {
  const notice = document.getElementById("refusal");
  const words = notice.querySelector("span");
  // Screen readers would read it again each time.
  if (words.textContent !== text) words.textContent = text;
  notice.hidden = !text;
}

function renew(fresh) {
  let isHeld = false;
  for (const part of document.querySelectorAll(PARTS)) {
    const next = fresh.getElementById(part.id);
    if (!next || part.isEqualNode(next)) continue;
    if (holdsSelection(part)) isHeld = true;
    else morph(part, next);
  }
  document.getElementById("held").hidden = !isHeld;
  remember(fresh);
}

function morph(part, next) {
  part.className = next.className;
  Idiomorph.morph(part, [...next.childNodes], {
    morphStyle: "innerHTML",
    callbacks: { beforeAttributeUpdated: (name, element) => !isTheUsers(name, element) },
  });
}

function isTheUsers(name, element) {
  return THE_USERS.has(name) && !element.matches("progress, meter, [type=hidden]");
}

// Text must not change while somebody copies it.
function holdsSelection(part) {
  const selection = document.getSelection();
  return selection !== null && !selection.isCollapsed && selection.containsNode(part, true);
}

document.addEventListener("visibilitychange", () => (document.hidden ? schedule() : refresh()));
schedule();
