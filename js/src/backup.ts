// Recovers the queued writes that release 03dc0ac3 keeps in `localStorage` during a rebuild.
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

export function clearBackup(name: string): void {
  try {
    localStorage.setItem(PREFIX + name, "[]");
  } catch {
    // `localStorage` is missing, or is full and has no backup.
  }
}
