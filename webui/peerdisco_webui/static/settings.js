// Shows what only a response has: a new token, and what a revocation does not achieve.

const created = document.getElementById("created");
const outcome = document.getElementById("outcome");
let shown = "";

document.addEventListener("done", ({ target, detail }) => {
  if (!target.closest("main")) return;
  outcome.textContent = detail.notices?.join(" ").replaceAll("`", "") ?? "";
  outcome.hidden = !outcome.textContent;
  if (detail.client) {
    show(detail.client);
    shown = detail.id;
    target.reset();
    created.focus();
  } else if (detail.token?.id === shown) {
    show("");
  }
});
// The back button must not bring it back.
addEventListener("pagehide", () => show(""));

function show(token) {
  created.querySelector(".lines code").textContent = token;
  created.hidden = !token;
}
