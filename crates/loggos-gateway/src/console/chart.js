// A line chart over time, in SVG. The pointer or the arrow keys select the sample in the legend.

import { div, element, span } from "./dom.js";
import { MISSING, timeOfDay } from "./format.js";

const MARGIN = { top: 12, right: 6, bottom: 22, left: 62 };
const COLOURS = 7;
const TICK_MINUTES = [1, 2, 5, 10, 15, 30];
const TICK_SPACING_MIN = 56;

function shape(tag, attributes, ...children) {
  const created = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) created.setAttribute(name, value);
  created.append(...children);
  return created;
}

/** A round number of at least `value` whose half is round too, in units that grow by `base`. */
function axisTop(value, base) {
  const unit = base ** Math.floor(Math.log(Math.max(value, 1)) / Math.log(base));
  const steps = [2, 4, 6, 10, 20, 30, 40, 60, 100, 200, 300, 400, 600];
  return unit * (steps.find(step => step * unit >= value) ?? base);
}

export class Chart {
  #svg;
  #time = span("quiet");
  #legend = div("legend");
  #format;
  #base;
  #data = { times: [], series: [] };
  /** The index of the selected sample, or null for the newest. */
  #selected = null;

  constructor({ title, format, base = 1000 }, signal) {
    this.#format = format;
    this.#base = base;
    this.#svg = shape("svg", { role: "img", "aria-label": title, tabindex: 0 });
    const caption = element("figcaption", {}, element("strong", {}, title), this.#time);
    this.element = element("figure", { className: "card" }, caption, this.#svg, this.#legend);

    this.#svg.onpointermove = this.#svg.onpointerdown = ({ clientX }) => {
      const x = clientX - this.#svg.getBoundingClientRect().left;
      const distances = this.#data.times.map(time => Math.abs(this.#x(time) - x));
      this.#select(distances.indexOf(Math.min(...distances)));
    };
    this.#svg.onkeydown = ({ key }) => {
      const step = { ArrowLeft: -1, ArrowRight: 1 }[key];
      if (step) this.#select(this.#index() + step);
    };
    this.#svg.onmouseleave = this.#svg.onblur = () => this.#select(null);
    addEventListener("resize", () => this.#draw(), { signal });
  }

  /**
   * `data` has the axis (`fromMs`, `toMs`), the samples' `times`, and `series` of `{name, values}`.
   * A line breaks at a null value, and between samples that are more than `gapMs` apart.
   */
  update(data) {
    this.#data = data;
    this.#draw();
  }

  #select(index) {
    this.#selected = index;
    this.#draw();
  }

  #index() {
    return Math.max(0, Math.min(this.#selected ?? Infinity, this.#data.times.length - 1));
  }

  #x(time) {
    const { fromMs, toMs } = this.#data;
    const width = this.#svg.clientWidth - MARGIN.left - MARGIN.right;
    return MARGIN.left + (width * (time - fromMs)) / (toMs - fromMs);
  }

  #timeLabels() {
    const { fromMs, toMs } = this.#data;
    const fits = minutes => this.#x(fromMs + minutes * 60_000) - MARGIN.left >= TICK_SPACING_MIN;
    const stepMs = (TICK_MINUTES.find(fits) ?? 60) * 60_000;
    const labels = [];
    for (let time = Math.ceil(fromMs / stepMs) * stepMs; time <= toMs; time += stepMs) {
      const [x, y] = [this.#x(time), this.#svg.clientHeight - 6];
      const anchor = this.#x(toMs) - x < 12 ? "end" : "middle";
      labels.push(shape("text", { x, y, "text-anchor": anchor }, timeOfDay(time).slice(0, 5)));
    }
    return labels;
  }

  #path(values, y) {
    const { times, gapMs } = this.#data;
    return values.map((value, index) => {
      if (value == null) return "";
      const point = `${this.#x(times[index]).toFixed(1)},${y(value).toFixed(1)}`;
      const continues = values[index - 1] != null && times[index] - times[index - 1] <= gapMs;
      // A segment of length 0 makes an isolated sample visible.
      return continues ? `L${point}` : `M${point}h0`;
    }).join("");
  }

  #draw() {
    const { times, series, toMs } = this.#data;
    if (!times.length) return;
    const top = axisTop(Math.max(0, ...series.flatMap(of => of.values)), this.#base);
    const height = this.#svg.clientHeight - MARGIN.top - MARGIN.bottom;
    const y = value => MARGIN.top + height * (1 - value / top);
    const colour = index => `series-${index % COLOURS}`;
    const grid = [0, top / 2, top].flatMap(value => [
      shape("line", { x1: MARGIN.left, x2: this.#x(toMs), y1: y(value), y2: y(value) }),
      shape("text", { x: MARGIN.left - 6, y: y(value) + 4, "text-anchor": "end" },
        value ? this.#format(value) : "0"),
    ]);
    const lines = series.map(({ values }, index) =>
      shape("path", { class: colour(index), d: this.#path(values, y) }));
    this.#svg.replaceChildren(...grid, ...this.#timeLabels(), ...lines);

    const at = this.#index();
    if (this.#selected != null) {
      const x = this.#x(times[at]);
      this.#svg.append(shape("line", { class: "cursor", x1: x, x2: x, y1: y(0), y2: y(top) }));
    }
    this.#time.textContent = timeOfDay(times[at]);
    this.#legend.replaceChildren(...series.map(({ name, values }, index) =>
      span(colour(index), `${name}: ${values[at] == null ? MISSING : this.#format(values[at])}`)));
  }
}
