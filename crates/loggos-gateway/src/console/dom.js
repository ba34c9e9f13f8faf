// Builders of elements. Strings always become text nodes, and are never parsed as HTML.

/** Creates an element with these properties. Children that are null or false are left out. */
export function element(tag, properties, ...children) {
  const created = Object.assign(document.createElement(tag), properties);
  created.append(...children.filter(child => child != null && child !== false));
  return created;
}

export const div = (className, ...children) => element("div", { className }, ...children);
export const span = (className, ...children) => element("span", { className }, ...children);
export const hint = (...children) => element("p", { className: "quiet" }, ...children);
export const alertBox = () => element("p", { className: "card note bad", role: "alert" });
export const button = (text, onclick) => element("button", { type: "button", onclick }, text);

/** A view's heading, in which each part is nested in the previous one. */
export function heading(...parts) {
  return element("h1", {}, ...parts.flatMap(part => [span("quiet", " › "), part]).slice(1));
}

let fieldCount = 0;

export function field(label, control) {
  control.id = `field-${fieldCount++}`;
  return div("field", element("label", { htmlFor: control.id }, label), control);
}

/** `options` maps each value to its label. */
export function select(options, selected) {
  const option = ([value, label]) => new Option(label, value, false, value === selected);
  return element("select", {}, ...Object.entries(options).map(option));
}

export function form(className, submit, ...children) {
  const onsubmit = event => {
    event.preventDefault();
    submit();
  };
  return element("form", { className, onsubmit }, ...children);
}

/** `columns` maps each title to the class of its cells. A row is an array of their contents. */
export function tableRow(columns, cells) {
  return element("tr", {}, ...Object.entries(columns).map(([title, className], index) => {
    const cell = element("td", { className }, cells[index]);
    cell.dataset.name = title;
    return cell;
  }));
}

export function table(columns, rows) {
  const title = ([text, className]) => element("th", { className }, text);
  return element("table", {},
    element("thead", {}, element("tr", {}, ...Object.entries(columns).map(title))),
    element("tbody", {}, ...rows.map(cells => tableRow(columns, cells))));
}

/** A row of cards. `values` maps each label to its value. */
export function figures(values) {
  const card = ([label, value]) => div("card", element("dt", {}, label), element("dd", {}, value));
  return element("dl", {}, ...Object.entries(values).map(card));
}
