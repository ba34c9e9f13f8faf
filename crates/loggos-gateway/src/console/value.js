// The bytes of records and keys: their encodings, and their display.

import { button, div, element, hint, select } from "./dom.js";
import * as format from "./format.js";
import { indent } from "./json.js";

const PREVIEW_BYTES_MAX = 16 * 1024;

export const fromText = text => new TextEncoder().encode(text);
export const fromBase64 = text => Uint8Array.from(atob(text), digit => digit.charCodeAt(0));
export const toBase64 = bytes => btoa(Array.from(bytes, of => String.fromCharCode(of)).join(""));
const toHex = bytes => Array.from(bytes, byte => byte.toString(16).padStart(2, "0")).join(" ");

export function fromHex(text) {
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) {
    throw new Error("A hex value consists of pairs of the digits 0–9 and a–f.");
  }
  return Uint8Array.from(digits.match(/../g) ?? [], pair => parseInt(pair, 16));
}

/** The bytes of a field that the API returns either as `name` or as `name_base64`. */
export function bytesOf(object, name) {
  return name in object ? fromText(object[name]) : fromBase64(object[`${name}_base64`]);
}

/** Decodes UTF-8 text, and falls back to hex for binary data. */
export function readable(bytes) {
  const isCut = bytes.length > PREVIEW_BYTES_MAX;
  const shown = bytes.subarray(0, PREVIEW_BYTES_MAX);
  const ellipsis = isCut ? " …" : "";
  try {
    // As a stream, the text may end in the middle of a character.
    const text = new TextDecoder("utf-8", { fatal: true }).decode(shown, { stream: isCut });
    // Bytes below the tab character indicate binary data.
    if (shown.every((byte) => byte >= 9)) return text + ellipsis;
  } catch {
    // The bytes are not UTF-8.
  }
  return `(hex) ${toHex(shown)}${ellipsis}`;
}

const RENDERERS = {
  text: readable,
  json: bytes => indent(readable(bytes)),
  hex: bytes => toHex(bytes.subarray(0, PREVIEW_BYTES_MAX)),
};

export const formatSelect = () => select({ text: "Text", json: "JSON", hex: "Hex" });

function download(bytes, fileName) {
  const href = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  element("a", { href, download: fileName }).click();
  URL.revokeObjectURL(href);
}

/** Shows a value in a format of `formatSelect`. A long value is cut, and offered as a download. */
export function valueView(bytes, formatName, fileName) {
  return div("",
    element("pre", {}, RENDERERS[formatName](bytes)),
    bytes.length > PREVIEW_BYTES_MAX && hint(
      `The first ${format.bytes(PREVIEW_BYTES_MAX)} of ${format.bytes(bytes.length)}. `,
      button("Download", () => download(bytes, fileName))));
}
