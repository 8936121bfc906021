// <time-line>: a row for each node, bars for intervals, marks for events. `timeline.py` describes
// the data, which is JSON in a script element inside. The data may be replaced at any time: zoom and
// selection stay. Sends the event `choose` with the key of the chosen mark. Everything can be done by
// keyboard, and no state is shown by colour alone.

const SVG = "http://www.w3.org/2000/svg";
const NAME_WIDTH = 7.5, NAMES_SHARE = 0.3, RIGHT = 12, TOP = 34, LANE = 15, BAR = 12, MARK = 14;
const LONG = 600, LONG_STEPS = [60, 120, 300, 600, 900, 1800, 3600, 7200, 14400, 28800, 86400];
const ZOOM = 1.6, SPAN_MIN = 0.002, LINKS_MAX = 1500, NEAR = 12;
const SHAPES = {
  failed: "M-4 -4L4 4M-4 4L4 -4",
  warning: "M0 -5L5 4H-5Z",
  change: "M0 -5L5 0L0 5L-5 0Z",
  repeat: "M-4 -4H4L0 4Z",
  "": "M-2.5 0a2.5 2.5 0 1 0 5 0a2.5 2.5 0 1 0 -5 0",
};
// The tile, 4 by 4, for each part of a bar. A part without one keeps the bar's own colour.
const PATTERNS = { loading: "M-1 1L1 -1M0 4L4 0M3 5L5 3", fetching: "M0 1.5H4", sorting: "M1.5 0V4", storing: "M1 2H3M2 1V3" };
const STYLE = `
  :host { display: block; color: var(--text); }
  svg { display: block; width: 100%; touch-action: pan-y; cursor: grab; font: 12px system-ui, sans-serif; }
  svg:focus-visible, button:focus-visible { outline: 2px solid var(--link); outline-offset: -2px; }
  text { fill: var(--text); pointer-events: none; }
  .axis text { fill: var(--quiet); font-size: 11px; }
  .axis line, .border { stroke: var(--line); }
  .phase { stroke: var(--quiet); stroke-dasharray: 4 3; }
  .bar text { font-size: 10.5px; }
  .good { fill: var(--good-soft); stroke: var(--good); }
  .active { fill: light-dark(#c9d7f7, #2b4379); stroke: var(--running); }
  .quiet { fill: var(--raised); stroke: var(--waiting); }
  .warning { fill: var(--warning-soft); stroke: var(--warning); }
  .failed { fill: var(--danger-soft); stroke: var(--danger); stroke-width: 2; }
  .absent { fill: none; stroke: var(--waiting); stroke-dasharray: 3 2; }
  .change { fill: light-dark(#ebe3f7, #3a2c52); stroke: light-dark(#7c4fb5, #bd9bf0); }
  .repeat { fill: var(--warning); stroke: var(--warning); }
  .hued { fill: color-mix(in srgb, var(--hue) 38%, var(--panel)); stroke: var(--hue); }
  .hued.active { fill: color-mix(in srgb, var(--hue) 10%, var(--panel)); stroke-dasharray: 4 2; }
  .mark.good, .mark.active, .mark.quiet, .mark.absent { fill: var(--quiet); stroke: none; }
  .part { stroke: none; }
  pattern rect { fill: var(--panel); }
  pattern path { stroke: var(--waiting); }
  .link { stroke: var(--link); opacity: 0.6; }
  .chosen { fill: none; stroke: var(--link); stroke-width: 2; }
  .tools { display: flex; flex-wrap: wrap; align-items: center; gap: 0.4rem 0.7rem; padding: 0.4rem 0.7rem; font-size: 0.86rem; }
  .tools svg { display: inline; width: 14px; height: 12px; vertical-align: -2px; }
  #legend { display: flex; flex-wrap: wrap; gap: 0.2rem 0.9rem; }
  #legend span { overflow-wrap: anywhere; }
  .tools output { margin-left: auto; color: var(--quiet); font-variant-numeric: tabular-nums; }
  button { font: inherit; padding: 0.15rem 0.6rem; border: 1px solid var(--waiting); border-radius: 6px; background: var(--panel); color: inherit; }
  #about { padding: 0.3rem 0.8rem 0.5rem; white-space: pre-wrap; overflow-wrap: anywhere; }
  #about:empty { display: none; }
`;

function make(parent, tag, attributes = {}, text) {
  const element = document.createElementNS(SVG, tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  if (text !== undefined) element.textContent = text;
  parent.append(element);
  return element;
}

/** Paints a shape in the colour of a stage, which the page defines; with -1 in a neutral one. */
function tint(shape, hue) {
  shape.classList.add("hued");
  shape.style.setProperty("--hue", `var(--stage-${hue}, var(--quiet))`);
}

/** Without its middle, since the names of machines often differ only at one end. */
function shortened(name, length) {
  const half = Math.floor(length / 2);
  return name.length <= length ? name : `${name.slice(0, length - half - 1)}…${name.slice(name.length - half)}`;
}

/** Gives each bar the first lane that is free at its time; returns the number of lanes. */
function pack(bars) {
  const free = [];
  const lanes = bars.map(([start, end]) => {
    const found = free.findIndex((until) => until <= start);
    const lane = found < 0 ? free.length : found;
    free[lane] = end;
    return lane;
  });
  return { lanes, count: Math.max(1, free.length) };
}

class TimeLine extends HTMLElement {
  #from = 0;
  #to = 0;
  #end = 0;
  #row = -1;
  #chosen = null;
  #withLinks = false;
  #left = 0;

  connectedCallback() {
    if (this.shadowRoot) return;
    const root = this.attachShadow({ mode: "open" });
    const style = new CSSStyleSheet();
    style.replaceSync(STYLE);
    root.adoptedStyleSheets = [style];
    root.innerHTML = `
      <div class="tools">
        <button data-key="+">Zoom in</button><button data-key="-">Zoom out</button>
        <button data-key="0">Show all</button><button data-key="f">First failure</button>
        <button data-key="m" aria-pressed="false">Messages</button>
        <span id="legend"></span><output aria-live="polite"></output>
      </div>
      <svg id="picture" role="application" tabindex="0" aria-label="Timeline" aria-describedby="keys"></svg>
      <div id="about" role="status"></div>
      <span id="keys" hidden>Left and right: previous and next mark. Up and down: row. Shift with left
      and right moves the view. Plus, minus and 0 zoom, F finds the first failure, M shows messages.</span>`;
    this.picture = root.getElementById("picture");
    for (const button of root.querySelectorAll("button")) {
      button.addEventListener("click", () => this.#press(button.dataset.key));
    }
    this.picture.addEventListener("keydown", (event) => {
      if (event.ctrlKey || event.metaKey || event.altKey) return;
      if (this.#press((event.shiftKey && event.key.startsWith("Arrow") ? "Shift" : "") + event.key)) event.preventDefault();
    });
    this.#followPointer();
    new MutationObserver(() => this.#read()).observe(this, { childList: true, subtree: true, characterData: true });
    new ResizeObserver(() => this.#draw()).observe(this);
    this.#read();
  }

  /** Shows and describes the mark with that key. */
  choose(key) {
    const mark = this.marks.find((each) => each.key === key);
    if (mark) this.#choose(mark);
  }

  #read() {
    const json = this.querySelector("script")?.textContent;
    if (!json) return;
    const seesAll = this.#from === 0 && this.#to === this.#end;
    this.data = JSON.parse(json);
    this.#end = Math.max(this.data.end, SPAN_MIN);
    if (seesAll) this.#to = this.#end;
    let top = TOP;
    this.rows = this.data.rows.map((row) => {
      const { lanes, count } = pack(row.bars);
      const height = MARK + count * LANE + 4;
      top += height;
      return { ...row, lanes, height, top: top - height };
    });
    this.height = top + 2;
    this.marks = this.rows
      .flatMap((row, index) => row.marks.map(([at, look, text, key]) => ({ at, look, text, key, row: index })))
      .sort((one, other) => one.at - other.at);
    const known = this.#chosen;
    this.#chosen = known && this.marks.find((mark) => mark.at === known.at && mark.text === known.text);
    this.#describeLooks();
    this.#draw();
  }

  #describeLooks() {
    const legend = this.shadowRoot.getElementById("legend");
    legend.replaceChildren();
    const add = (text, shape, attributes) => {
      const item = legend.appendChild(document.createElement("span"));
      const sign = make(make(item, "svg"), shape, attributes);
      item.append(` ${text}`);
      return sign;
    };
    const box = { x: 1, y: 1, width: 12, height: 10 };
    for (const [hue, text] of this.data.hues) tint(add(text, "rect", box), hue);
    for (const name of this.data.parts) {
      if (name in PATTERNS) add(name, "rect", { ...box, fill: `url(#${name})`, stroke: "var(--waiting)" });
    }
    for (const [look, text] of Object.entries(this.data.legend)) {
      const sign = add(text, "rect", { ...box, class: look });
      if (look === "active" && this.data.hues.length) tint(sign, -1);
    }
    for (const [look, text] of Object.entries(this.data.signs)) {
      add(text, "path", { d: SHAPES[look] ?? SHAPES[""], transform: "translate(7 6)", class: `mark ${look}` });
    }
    this.shadowRoot.querySelector("[data-key=m]").hidden = !this.data.links.length;
    const first = this.shadowRoot.querySelector("[data-key=f]");
    first.textContent = `First ${this.data.signs.failed ?? "failure"}`;
    first.hidden = !this.marks.some((mark) => mark.look === "failed");
  }

  // -- drawing ------------------------------------------------------------------------------------

  get #width() { return (this.picture.clientWidth || 1000) - this.#left - RIGHT; }
  #x(at) { return this.#left + ((at - this.#from) / (this.#to - this.#from)) * this.#width; }
  #sees(start, end = start) { return end >= this.#from && start <= this.#to; }

  #draw() {
    if (!this.data) return;
    const { picture, height } = this;
    const longest = Math.max(0, ...this.rows.map((row) => row.name.length));
    const space = Math.min(longest, Math.floor(((picture.clientWidth || 1000) * NAMES_SHARE) / NAME_WIDTH));
    this.#left = 24 + space * NAME_WIDTH;
    const width = this.#width + this.#left + RIGHT;
    picture.replaceChildren();
    picture.setAttribute("viewBox", `0 0 ${width} ${height}`);
    picture.setAttribute("height", height);
    this.#definePatterns();
    this.#drawAxis();
    this.rows.forEach((row, index) => {
      make(picture, "line", { x1: 0, x2: width, y1: row.top, y2: row.top, class: "border" });
      make(picture, "text", { x: 8, y: row.top + row.height / 2 + 4 }, (index === this.#row ? "▸ " : "") + shortened(row.name, space));
      row.bars.forEach((bar, number) => this.#drawBar(bar, row.top + MARK + row.lanes[number] * LANE));
    });
    const note = this.#withLinks ? this.#drawLinks() : "";
    for (const mark of this.marks) if (this.#sees(mark.at)) this.#drawMark(mark);
    this.shadowRoot.querySelector("output").textContent = `${this.#clock(this.#from, 2)} to ${this.#clock(this.#to, 2)}${note}`;
  }

  /** A human-readable time: `12.34 s`, or hours, minutes and seconds in a long timeline. */
  #clock(at, digits) {
    if (this.#end < LONG) return `${at.toFixed(digits)} s`;
    const [hours, minutes, seconds] = [at / 3600, (at / 60) % 60, at % 60].map(Math.floor);
    return `${hours}:${`${minutes}`.padStart(2, "0")}:${`${seconds}`.padStart(2, "0")}`;
  }

  #definePatterns() {
    for (const name of this.data.parts.filter((part) => part in PATTERNS)) {
      const tile = make(this.picture, "pattern", { id: name, width: 4, height: 4, patternUnits: "userSpaceOnUse" });
      make(tile, "rect", { width: 4, height: 4 });
      make(tile, "path", { d: PATTERNS[name] });
    }
  }

  #drawAxis() {
    const axis = make(this.picture, "g", { class: "axis" });
    const rough = ((this.#to - this.#from) * 90) / this.#width;
    const power = 10 ** Math.floor(Math.log10(rough));
    const long = rough > 30 && LONG_STEPS.find((step) => step >= rough);
    const step = long || power * [1, 2, 5, 10].find((factor) => power * factor >= rough);
    const digits = Math.max(0, -Math.floor(Math.log10(step)));
    const line = (at, name) => make(axis, "line", { x1: this.#x(at), x2: this.#x(at), y1: 16, y2: this.height, class: name });
    for (let at = Math.ceil(this.#from / step) * step; at <= this.#to; at += step) {
      line(at, "");
      if (this.#x(at) < this.#left + this.#width - 20) make(axis, "text", { x: this.#x(at) + 3, y: 12 }, this.#clock(at, digits));
    }
    let free = 0; // names of phases that begin close together must not overlap
    for (const [at, name] of this.data.phases) {
      if (!this.#sees(at)) continue;
      line(at, "phase");
      const space = name.length * 6.5, x = Math.min(this.#x(at) + 3, this.#left + this.#width + RIGHT - space);
      if (x < free) continue;
      make(axis, "text", { x, y: 27 }, name);
      free = x + space;
    }
  }

  #drawBar([start, end, look, text, hue = -1, parts = [], details = ""], y) {
    if (!this.#sees(start, end)) return;
    const x = Math.max(this.#x(start), this.#left), width = Math.max(1, Math.min(this.#x(end), this.#left + this.#width) - x);
    const group = make(this.picture, "g", { class: "bar" });
    make(group, "title", {}, `${text}\n${this.#clock(start, 2)} to ${this.#clock(end, 2)}${details && "\n"}${details}`);
    const shape = make(group, "rect", { x, y, width, height: BAR, rx: 2, class: look });
    if (hue >= 0) tint(shape, hue);
    let at = start, plain = { x, width }; // where the text is legible
    parts.forEach((percent, number) => {
      const left = Math.max(this.#x(at), x + 0.5), name = this.data.parts[number];
      at += ((end - start) * percent) / 100;
      const part = { x: left, width: Math.min(this.#x(at), x + width - 0.5) - left };
      if (!(name in PATTERNS)) plain = part;
      else if (part.width >= 1) make(group, "rect", { ...part, y: y + 0.5, height: BAR - 1, class: "part", fill: `url(#${name})` });
    });
    const space = Math.floor((plain.width - 8) / 6), place = { x: plain.x + 4, y: y + 10 };
    if (text.length <= space) make(group, "text", place, text);
    else if (space > 8) make(group, "text", place, `${text.slice(0, space - 1)}…`);
  }

  #drawMark(mark) {
    const x = this.#x(mark.at), y = this.rows[mark.row].top + MARK / 2 + 1;
    const shape = { d: SHAPES[mark.look] ?? SHAPES[""], transform: `translate(${x} ${y})`, class: `mark ${mark.look}` };
    make(make(this.picture, "path", shape), "title", {}, `${this.#clock(mark.at, 3)}: ${mark.text}`);
    if (mark === this.#chosen) make(this.picture, "circle", { cx: x, cy: y, r: 8, class: "chosen" });
  }

  #drawLinks() {
    const links = this.data.links.filter(([at]) => this.#sees(at));
    if (links.length > LINKS_MAX) return `, ${links.length} messages: zoom in to see them`;
    const middle = (row) => this.rows[row].top + this.rows[row].height / 2;
    for (const [at, source, target, text] of links) {
      const line = make(this.picture, "line", { x1: this.#x(at), x2: this.#x(at) + 5, y1: middle(source), y2: middle(target), class: "link" });
      make(line, "title", {}, `${at.toFixed(4)} s ${this.rows[source].name} to ${this.rows[target].name}: ${text}`);
    }
    return `, ${links.length} messages`;
  }

  // -- moving -------------------------------------------------------------------------------------

  #press(key) {
    const span = this.#to - this.#from, middle = this.#chosen && this.#sees(this.#chosen.at) ? this.#chosen.at : this.#from + span / 2;
    const actions = {
      "+": () => this.#zoom(ZOOM, middle), "=": () => this.#zoom(ZOOM, middle), "-": () => this.#zoom(1 / ZOOM, middle),
      0: () => this.#show(0, this.#end),
      f: () => this.#choose(this.marks.find((mark) => mark.look === "failed")),
      m: () => this.#toggleLinks(),
      ArrowLeft: () => this.#step(-1), ArrowRight: () => this.#step(1),
      ArrowUp: () => this.#changeRow(-1), ArrowDown: () => this.#changeRow(1),
      ShiftArrowLeft: () => this.#show(this.#from - span / 4, this.#to - span / 4),
      ShiftArrowRight: () => this.#show(this.#from + span / 4, this.#to + span / 4),
      Home: () => this.#choose(this.#reachable().at(0)), End: () => this.#choose(this.#reachable().at(-1)),
    };
    actions[key]?.();
    return key in actions;
  }

  #show(from, to) {
    const span = Math.min(this.#end, Math.max(SPAN_MIN, to - from));
    this.#from = Math.min(Math.max(0, from), this.#end - span);
    this.#to = this.#from + span;
    this.#draw();
  }

  #zoom(factor, at) {
    this.#show(at - (at - this.#from) / factor, at + (this.#to - at) / factor);
  }

  #toggleLinks() {
    this.#withLinks = !this.#withLinks;
    this.shadowRoot.querySelector("[data-key=m]").setAttribute("aria-pressed", this.#withLinks);
    this.#draw();
  }

  #reachable() {
    return this.marks.filter((mark) => this.#row < 0 || mark.row === this.#row);
  }

  #step(by) {
    const marks = this.#reachable(), place = marks.indexOf(this.#chosen);
    this.#choose(marks[place < 0 ? (by > 0 ? 0 : marks.length - 1) : Math.min(marks.length - 1, Math.max(0, place + by))]);
  }

  #changeRow(by) {
    this.#row = Math.min(this.rows.length - 1, Math.max(-1, this.#row + by));
    this.#announce(this.#row < 0 ? "All rows" : this.rows[this.#row].name);
    this.#draw();
  }

  #choose(mark) {
    if (!mark) return;
    this.#chosen = mark;
    const half = (this.#to - this.#from) / 2;
    if (this.#sees(mark.at)) this.#draw();
    else this.#show(mark.at - half, mark.at + half);
    const going = this.rows.flatMap((row) => {
      const texts = row.bars.filter(([start, end]) => start <= mark.at && mark.at < end).map(([, , , text]) => text);
      return texts.length ? [`${row.name}: ${texts.join(", ")}`] : [];
    });
    this.#announce(`${this.#clock(mark.at, 4)} ${this.rows[mark.row].name}, ${mark.text}\n${going.join("  |  ")}`);
    this.dispatchEvent(new CustomEvent("choose", { detail: mark.key }));
  }

  #announce(text) {
    this.shadowRoot.getElementById("about").textContent = text;
  }

  #followPointer() {
    const { picture } = this;
    let drag = null;
    picture.addEventListener("wheel", (event) => {
      if (!event.ctrlKey) return;
      event.preventDefault();
      const at = this.#from + ((event.offsetX - this.#left) / this.#width) * (this.#to - this.#from);
      this.#zoom(event.deltaY < 0 ? ZOOM : 1 / ZOOM, at);
    }, { passive: false });
    picture.addEventListener("pointerdown", (event) => {
      drag = { x: event.offsetX, from: this.#from, to: this.#to, moved: false };
      picture.setPointerCapture(event.pointerId);
    });
    picture.addEventListener("pointermove", (event) => {
      if (!drag || (!drag.moved && Math.abs(event.offsetX - drag.x) < 4)) return;
      drag.moved = true;
      const by = ((event.offsetX - drag.x) / this.#width) * (drag.to - drag.from);
      this.#show(drag.from - by, drag.to - by);
    });
    picture.addEventListener("pointerup", (event) => {
      if (drag && !drag.moved) this.#pick(event.offsetX, event.offsetY);
      drag = null;
    });
    picture.addEventListener("pointercancel", () => (drag = null));
  }

  #pick(x, y) {
    const away = (mark) => Math.abs(this.#x(mark.at) - x);
    const row = this.rows.findIndex((each) => y >= each.top && y < each.top + each.height);
    const near = this.marks.filter((mark) => mark.row === row && away(mark) < NEAR);
    this.#choose(near.sort((one, other) => away(one) - away(other))[0]);
  }
}

customElements.define("time-line", TimeLine);
