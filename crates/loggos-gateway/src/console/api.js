// Requests to the gateway, and the access token that they carry.

import { parseExact } from "./json.js";

const TOKEN_KEY = "loggos-token";
const TIMEOUT_MS = 30_000;

/** The access token, which the browser keeps until the tab is closed. */
export const token = {
  get: () => sessionStorage.getItem(TOKEN_KEY),
  set: secret => sessionStorage.setItem(TOKEN_KEY, secret),
  clear: () => sessionStorage.removeItem(TOKEN_KEY),
};

/** Encodes parameters, without those that are null or empty. */
export function encodeQuery(parameters) {
  return new URLSearchParams(Object.entries(parameters).filter(([, of]) => (of ?? "") !== ""));
}

/**
 * Sends a GET, or a POST if there is a `body`, and returns the JSON response. Its
 * `timeline` is taken from the header `loggos-timeline`.
 *
 * An error has the response's `status` and `details`, unless no response arrived. A 401 also raises
 * the event `unauthenticated` on the window.
 */
export async function request(path, { query = {}, headers, body, signal }) {
  let response, text;
  try {
    response = await fetch(`${path}?${encodeQuery(query)}`, {
      method: body ? "POST" : "GET",
      body: body && JSON.stringify(body),
      cache: "no-store",
      signal: AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]),
      headers: {
        // Suppresses the Basic challenge, which would open the browser's own password dialog.
        "x-requested-with": "loggos-console",
        ...(body && { "content-type": "application/json" }),
        ...(token.get() && { authorization: `Bearer ${token.get()}` }),
        ...headers,
      },
    });
    text = await response.text();
  } catch (cause) {
    signal.throwIfAborted();
    throw new Error("The gateway does not respond.", { cause });
  }
  if (response.ok) {
    return { ...parseExact(text), timeline: response.headers.get("loggos-timeline") };
  }

  const { status } = response;
  if (status === 401) dispatchEvent(new Event("unauthenticated"));
  const json = response.headers.get("content-type")?.includes("json") ? parseExact(text) : {};
  // S2's errors have no envelope.
  const details = json.error ?? json;
  throw Object.assign(new Error(details.message ?? `HTTP status ${status}`), { status, details });
}
