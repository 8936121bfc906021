// The page of the storage. People give a quota in gigabytes, and the REST API takes bytes.

const quota = document.getElementById("quota");

// Before actions.js reads the fields.
quota?.addEventListener("submit", () => {
  const { gigabytes, bytes } = quota.elements;
  bytes.value = gigabytes.value && Math.round(gigabytes.value * 1e9);
});
quota?.addEventListener("done", () => quota.reset());

// With nothing to repair, the page would not change.
document.getElementById("repair").addEventListener("done", ({ detail: { missed } }) => {
  document.getElementById("repairing").textContent = missed.length
    ? `Repair has begun, except on ${missed.join(", ")}. Those nodes do not respond.`
    : "All nodes are looking for missing copies now.";
});
