// Numbers, sizes and times as text.

export const MISSING = "–";

/** Formats a number, a BigInt or a string of digits exactly. */
export const integer = value => (value == null ? MISSING : BigInt(value).toLocaleString("en"));

export function compact(value) {
  return value.toLocaleString("en", { notation: "compact", maximumSignificantDigits: 3 });
}

/** Uses the largest of `units` in which the value is at least 1. */
function scaled(value, units) {
  const [unit, size] = units.findLast(([, size]) => value >= size) ?? units[0];
  return `${Number((value / size).toPrecision(3))}\u00a0${unit}`;
}

const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"].map((unit, power) => [unit, 1024 ** power]);
const TIME_UNITS = Object.entries({ µs: 1e-6, ms: 1e-3, s: 1, min: 60, h: 3600, d: 86400 });

export const bytes = value => scaled(value, BYTE_UNITS);
export const duration = seconds => scaled(seconds, TIME_UNITS);
export const timeOfDay = ms => new Date(ms).toTimeString().slice(0, 8);

/** Formats a timestamp in local time. Writers may choose any number, so it may be no date. */
export function dateTime(ms) {
  const date = new Date(Number(ms));
  if (!(date.getFullYear() <= 9999)) return String(ms);
  const local = new Date(date - date.getTimezoneOffset() * 60_000);
  return local.toISOString().replace("T", " ").slice(0, -1);
}
