// The form that appends one record.

import { alertBox, button, div, element, field, form, select } from "./dom.js";
import { fromHex, fromText } from "./value.js";

/** A name must not be empty: S2 would take such a record for a command, such as a trim. */
function parseHeaders(text) {
  return text.split("\n").filter(line => line.trim()).map(line => {
    const colon = line.indexOf(":");
    const name = line.slice(0, Math.max(colon, 0)).trim();
    if (!name) throw new Error("Write each header as “name: value” on its own line.");
    return [name, line.slice(colon + 1).trim()];
  });
}

/** An append is never retried automatically, because that could append the record twice. */
function warnIfUncertain(error) {
  if (!error.status || (error.status >= 500 && error.details.code !== "disk_full")) {
    error.message = `The record may have been appended: check before you retry. ${error.message}`;
    error.isUncertain = true;
  }
  throw error;
}

export function appendForm(source, onAppended, signal) {
  const value = element("textarea", { rows: 3, spellcheck: false });
  const headers = element("textarea", { rows: 3, spellcheck: false, placeholder: "name: value" });
  const encoding = select({ text: "Text", hex: "Hex" });
  const ifTail = element("input", { pattern: "\\d+", placeholder: "optional" });
  const fence = element("input", { placeholder: "optional" });
  const submit = element("button", { className: "primary" }, "Append");
  const [alert, result] = [alertBox(), element("p", { className: "good", role: "status" })];
  const again = Object.assign(button("Append again"), { hidden: true });
  let [isSending, isSent] = [false, false];

  // A fast append finishes between two presses of Enter, or the two clicks of a double click. So a
  // record that may have been appended must be edited first, or repeated with another button.
  function update() {
    submit.disabled = isSending || isSent;
    again.hidden = isSending || !isSent;
  }

  async function append() {
    alert.textContent = result.textContent = "";
    isSending = isSent = true;
    update();
    try {
      const record = {
        value: encoding.value === "hex" ? fromHex(value.value) : fromText(value.value),
        headers: parseHeaders(headers.value),
        ifTail: ifTail.value,
        fence: fence.value,
      };
      const position = await source.append(record, signal).catch(warnIfUncertain);
      result.textContent = `Appended at position ${position}.`;
      onAppended();
    } catch (error) {
      isSent &&= Boolean(error.isUncertain);
      alert.textContent = error.message;
    } finally {
      isSending = false;
      update();
    }
  }

  again.onclick = event => {
    again.blur();
    if (event.detail <= 1) append();
  };
  const fields = form("", append,
    div("row grow", field("Value", value), field("Headers", headers)),
    div("row",
      field("Encoding", encoding), field("Only at position", ifTail),
      field("Fencing token", fence), submit, again));
  fields.oninput = () => {
    isSent = false;
    update();
  };
  return element("details", { className: "card" },
    element("summary", {}, "Append a record"), fields, alert, result);
}
