// The part of the address after `#`, which selects a view and holds its parameters.

import { encodeQuery } from "./api.js";
import { element } from "./dom.js";

export const currentRoute = () => Object.fromEntries(new URLSearchParams(location.hash.slice(1)));

const address = (section, parameters) => `#${section}&${encodeQuery(parameters)}`.replace(/&$/, "");

export function link(text, section, parameters = {}) {
  return element("a", { href: address(section, parameters) }, text);
}

/** Records a view's state in the address, for reloading and sharing. */
export function remember(section, parameters) {
  history.replaceState(null, "", address(section, parameters));
}
