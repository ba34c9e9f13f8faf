// JSON without rounding. `JSON.parse` alone turns every number into a 53-bit float.

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s"{}[\],:]+/g;
/** Limits the indentation, whose size would otherwise be quadratic in the nesting depth. */
const DEPTH_MAX = 20;

/** Parses JSON. An integer that a float cannot hold becomes a string of its digits. */
export function parseExact(text) {
  const isUnsafe = token => /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
  return JSON.parse(text.replace(TOKEN, token => (isUnsafe(token) ? `"${token}"` : token)));
}

/** Indents JSON, and changes nothing but white space. Returns any other text as it is. */
export function indent(text) {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let [result, depth, previous] = ["", 0, ""];
  for (const token of text.match(TOKEN)) {
    const opened = previous === "{" || previous === "[";
    const closes = token === "}" || token === "]";
    depth += Number(opened) - Number(closes);
    if (opened !== closes || previous === ",") {
      result += `\n${"  ".repeat(Math.min(depth, DEPTH_MAX))}`;
    }
    result += token === ":" ? ": " : token;
    previous = token;
  }
  return result;
}
