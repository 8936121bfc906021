
// The table below the timeline: one follows the other.
const rows = [...document.getElementById("rows").rows];
const timeline = document.querySelector("time-line");
const words = document.getElementById("words");

timeline.addEventListener("choose", ({ detail }) => {
  for (const row of rows) row.ariaCurrent = row === rows[detail] ? "true" : null;
  rows[detail]?.scrollIntoView({ block: "nearest" });
});
document.getElementById("rows").addEventListener("click", (event) => {
  if (!getSelection().toString()) timeline.choose(rows.indexOf(event.target.closest("tr")));
});
words.parentElement.hidden = false;
words.addEventListener("input", () => {
  for (const row of rows) row.hidden = !row.textContent.toLowerCase().includes(words.value.toLowerCase());
});
