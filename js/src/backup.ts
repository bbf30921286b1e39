// Keeps the queued writes in `localStorage` while the database is rebuilt.
//
// The name of the item contains the version of its format.

import type { Write } from "./types.js";

const PREFIX = "weft-writes-1:";

export function readBackup<V>(name: string): Write<V>[] {
  try {
    return [...(JSON.parse(localStorage.getItem(PREFIX + name)!) as Write<V>[])];
  } catch {
    return [];
  }
}

/** Replaces the backup. Returns `false` if the writes do not fit, or JSON would change them. */
export function writeBackup<V>(name: string, writes: Write<V>[]): boolean {
  try {
    if (writes.every(isJson)) {
      localStorage.setItem(PREFIX + name, JSON.stringify(writes));
      return true;
    }
  } catch {
    // `localStorage` is full or missing, or a value is cyclic.
  }
  return !writes.length;
}

/** A property that is `undefined` reads the same after JSON has omitted it. */
function isJson(value: unknown): boolean {
  if (Array.isArray(value)) {
    return !value.includes(undefined) && value.every(isJson);
  }
  return value && typeof value === "object"
    ? value.constructor === Object && Object.values(value).every(isJson)
    : typeof value !== "number" || isFinite(value);
}
