// The page that adds a machine: shows the lines, which only a click creates, and saves the installer.

import { showFailure } from "./actions.js";
import { file } from "./rest.js";

const FILE = "peerdisco.pyz";
const REVOKE_MS = 60000;
const byId = (id) => document.getElementById(id);
let token = "";

// From now on, the node tells this tab of new members.
history.replaceState(null, "", `?since=${byId("arrivals").dataset.since}${location.hash}`);

byId("ask").addEventListener("done", ({ detail }) => {
  token = detail.token;
  document.querySelector("#by-lines .lines code").textContent = detail.lines;
  byId("expiry").textContent = `${new Date(detail.expires_at * 1000).toISOString().slice(0, 16).replace("T", " ")} UTC`;
  byId("token-id").textContent = detail.id;
  byId("lines-notice").textContent = detail.notices.join(" ").replaceAll("`", "");
  byId("lines-notice").hidden = !detail.notices.length;
  byId("download").hidden = detail.fetches;
  byId("ask").hidden = true;
  byId("by-lines").hidden = false;
  byId("by-lines").focus({ preventScroll: true });
});

document.querySelector("#download button").addEventListener("click", async ({ target: button }) => {
  const label = button.textContent;
  Object.assign(button, { disabled: true, textContent: "Packing…" });
  showFailure("");
  try {
    const href = URL.createObjectURL(await file("/api/v1/installer", { Authorization: `Bearer ${token}` }));
    Object.assign(document.createElement("a"), { href, download: FILE }).click();
    setTimeout(() => URL.revokeObjectURL(href), REVOKE_MS);
  } catch (error) {
    showFailure(error.message);
  }
  Object.assign(button, { disabled: false, textContent: label });
});
