// Reads Kafka's topics and consumer groups. `kind` is "topics" or "groups".

import { request } from "./api.js";
import { PAGE_ROWS } from "./list.js";

/** Reads one page of the items whose names start with `prefix`, for `pagedList`. */
export async function readPage(kind, { prefix, after, limit = PAGE_ROWS }, signal) {
  const page = await request(`api/v1/kafka/${kind}`, { query: { prefix, after, limit }, signal });
  return { items: page[kind], next: page.next_after };
}

/** Reads the item with this name, or returns undefined. */
export async function readNamed(kind, name, signal) {
  // A name sorts before all others that start with it.
  const { items } = await readPage(kind, { prefix: name, limit: 1 }, signal);
  return items.find(item => item.name === name);
}
