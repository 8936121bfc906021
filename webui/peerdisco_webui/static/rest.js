// Calls of the REST API.

const TIMEOUT_MS = 60000;
const EXPIRED = "Your session has expired. Log in again.";

export const SILENT = "The node is not responding.";

// The response's JSON, or null if it has none. Throws an Error with a message for people.
export async function call(method, path, body) {
  // Other websites cannot send this header.
  const request = { method, headers: { "X-Peerdisco": "1" }, signal: AbortSignal.timeout(TIMEOUT_MS) };
  if (body !== undefined) {
    request.headers["Content-Type"] = "application/json";
    request.body = JSON.stringify(body);
  }
  return (await checked(path, request)).json().catch(() => null);
}

// A page of this node, parsed.
export async function page(address, request = { signal: AbortSignal.timeout(TIMEOUT_MS) }) {
  const text = await (await checked(address, request)).text().catch(silent);
  return new DOMParser().parseFromString(text, "text/html");
}

// A download that needs headers, as a Blob.
export async function file(address, headers) {
  return (await checked(address, { headers })).blob().catch(silent);
}

async function checked(address, request) {
  const response = await fetch(address, request).catch(silent);
  if (response.ok) return response;
  // A proxy between here and the node has its own error responses.
  const problem = await response.json().catch(() => null);
  // An open page had a session, whose cookie the browser has dropped if the node sees no token.
  const isLoggedOut = response.status === 401 && problem?.type === "about:blank";
  const detail = isLoggedOut && problem.detail.includes("authentication required") ? EXPIRED : problem?.detail;
  throw Object.assign(new Error(detail ?? `${response.status} ${response.statusText}`), { type: problem?.type, isLoggedOut });
}

function silent() {
  throw new Error(SILENT);
}
