// The prompt for an access token.

import { alertBox, div, element, field, form, heading, hint } from "./dom.js";

export function signInForm(wasRejected, onToken) {
  // `fetch` rejects a header with other characters before the gateway sees it.
  const input = element("input", { type: "password", required: true, pattern: " *[!-~]+ *" });
  const alert = alertBox();
  if (wasRejected) alert.textContent = "The token is unknown, revoked or expired.";
  return form("card sign-in", () => onToken(input.value.trim()),
    heading("Sign in"),
    hint("This cluster requires an access token. The browser keeps it until you close this tab."),
    alert,
    div("row grow",
      field("Access token", input), element("button", { className: "primary" }, "Sign in")));
}
