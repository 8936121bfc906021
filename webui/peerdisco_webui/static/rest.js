// Calls of the REST API.

const TIMEOUT_MS = 60000;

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
  throw Object.assign(new Error(problem?.detail ?? `${response.status} ${response.statusText}`), { type: problem?.type });
}

function silent() {
  throw new Error(SILENT);
}
