// Buttons and forms that change something, each by one call of the REST API:
//
//   data-path, data-method  the call
//   data-body               its JSON, to which a form adds its fields
//   data-question           is asked first
//   data-preview            a page whose `main` says what will happen; shown with the question,
//                           and its fields are added too
//   data-harmless           the answer to the question is not red
//   data-then               the page to go to; {key} in it is that value of the response
//
// If the node asks for a confirmation, its question is shown too, and the call is repeated.
// Afterwards the element gets the event "done", with the response as its `detail`.

import { refresh } from "./live.js";
import { call, page } from "./rest.js";

const COPIED_MS = 2000;
const UNCONFIRMED = "peerdisco:unconfirmed";

export function showFailure(text) {
  const failure = document.getElementById("failure");
  const code = (words) => Object.assign(document.createElement("code"), { textContent: words });
  failure.querySelector("p").replaceChildren(...text.split("`").map((part, at) => (at % 2 ? code(part) : part)));
  failure.hidden = !text;
}

async function act(element, button, fields) {
  // A refresh may change the element meanwhile.
  const { path, method, body, question, preview, harmless, then } = element.dataset;
  const label = button.textContent;
  const hadFocus = document.activeElement === button;
  const enable = () => {
    button.disabled = false;
    // A disabled button loses the focus.
    if (hadFocus && document.activeElement === document.body) button.focus({ preventScroll: true });
  };
  showFailure("");
  button.disabled = true;
  try {
    const consequences = preview ? (await page(preview)).querySelector("main").childNodes : [];
    enable(); // or the dialog could not give the focus back
    const answers = question ? await confirmed(question, consequences, label, harmless !== undefined) : {};
    if (!answers) return;
    button.disabled = true;
    const json = { ...JSON.parse(body ?? "{}"), ...fields, ...answers };
    const send = (address) => call(method, address, body || fields || Object.keys(json).length ? json : undefined);
    const detail = await withConsent(send, path, label);
    if (detail === false) return;
    element.dispatchEvent(new CustomEvent("done", { detail, bubbles: true }));
    if (then) return location.assign(then.replace(/{(\w+)}/g, (_, key) => encodeURIComponent(detail[key])));
  } catch (error) {
    showFailure(error.message);
  } finally {
    enable();
  }
  await refresh();
}

// The result of `send(path)`, or false if the node has asked a question and the user has declined.
export async function withConsent(send, path, label) {
  try {
    return await send(path);
  } catch (error) {
    if (error.type !== UNCONFIRMED) throw error;
    if (!(await confirmed(error.message, [], `${label} anyway`, false))) return false;
    return send(`${path}${path.includes("?") ? "&" : "?"}force=1`);
  }
}

// Numbers and checkboxes keep their types, and `data-unit` multiplies; empty fields are left out.
function fieldsOf(form) {
  const fields = {};
  for (const field of form.elements) {
    if (!field.name || !field.value || (field.type === "radio" && !field.checked)) continue;
    const number = field.dataset.unit ? Math.round(field.value * field.dataset.unit) : Number(field.value);
    const typed = { checkbox: field.checked, boolean: field.value === "true", number };
    fields[field.name] = typed[field.dataset.type ?? field.type] ?? field.value;
  }
  return fields;
}

// The fields of the dialog, or null if it is cancelled.
function confirmed(question, consequences, label, isHarmless) {
  const dialog = document.getElementById("confirm");
  document.getElementById("question").textContent = question;
  document.getElementById("consequences").replaceChildren(...consequences);
  Object.assign(dialog.querySelector("[value=yes]"), { textContent: label, className: isHarmless ? "primary" : "" });
  dialog.showModal();
  // Not "close": it comes with the next frame, and may then answer the next question.
  return new Promise((resolve) => {
    dialog.onsubmit = (event) => resolve(fieldsOf(event.target));
    dialog.oncancel = dialog.onreset = () => (dialog.close(), resolve(null));
  });
}

async function copy(button) {
  const code = button.parentElement.querySelector("code");
  try {
    await navigator.clipboard.writeText(code.textContent);
    button.textContent = "Copied";
  } catch {
    document.getSelection().selectAllChildren(code);
    button.textContent = "Selected";
  }
  setTimeout(() => (button.textContent = "Copy"), COPIED_MS);
}

document.documentElement.classList.add("live"); // shows what needs this file
document.addEventListener("click", (event) => {
  const button = event.target.closest("button");
  if (button?.matches("[data-path]")) act(button, button);
  if (button?.matches("[data-copy]")) copy(button);
  if (button?.matches("#failure button")) showFailure("");
});
document.addEventListener("submit", (event) => {
  const form = event.target;
  if (!form.matches("[data-path]")) return;
  event.preventDefault();
  act(form, event.submitter, fieldsOf(form));
});
