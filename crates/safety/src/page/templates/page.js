"use strict";
// Adds a search and the number of entries shown. Everything else works without scripts.
(() => {
  const filters = document.querySelector("#answers .filters");
  if (!filters) return;
  const entries = [...document.getElementById("entries").children];
  const search = Object.assign(document.createElement("input"), { type: "search", placeholder: "search prompts and answers" });
  search.setAttribute("aria-label", "Search prompts and answers");
  const count = document.createElement("span");
  count.setAttribute("role", "status");
  const line = document.createElement("p");
  line.append(search, count);
  filters.append(line);
  let texts;
  const update = () => {
    const wanted = search.value.trim().toLowerCase();
    if (wanted) texts ??= entries.map((entry) => entry.textContent.toLowerCase());
    entries.forEach((entry, number) => { entry.hidden = wanted !== "" && !texts[number].includes(wanted); });
    // The style rules hide the others. Asking for the style of thousands of entries would take minutes.
    const classes = [...filters.querySelectorAll("input:checked")].map((choice) => choice.value).filter(Boolean);
    const shown = entries.filter((entry) => !entry.hidden && classes.every((name) => entry.classList.contains(name)));
    count.textContent = `${shown.length} of ${entries.length} prompts`;
  };
  filters.addEventListener("input", update);
  update();
})();
