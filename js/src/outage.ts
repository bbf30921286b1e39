// Tracks the changes that a tab makes without its database, and applies them when it returns.

import type { State } from "./state.js";

export interface Outage<V> {
  /** The state when the outage began. */
  start: State<V>;
  /** The keys whose stored entries are obsolete, or `undefined` if all may be. */
  changed: Set<string> | undefined;
}

/** Amends the stored `state` and `rows` with the changes that led to the tab's `own` state. */
export function reconcile<V>(
  { start, changed }: Outage<V>,
  own: State<V>,
  state: State<V>,
  rows: IDBObjectStore,
): void {
  // The two states have counted separately, so their stamps cannot be compared.
  state.floor = state.seq = Math.max(state.seq, own.seq + 1);
  if (changed && own.purged === start.purged) {
    changed.forEach((key) => rows.delete(key));
  } else {
    rows.clear();
    state.purged = state.seq;
  }
  // The tab has sent some writes, and merged or rebased others.
  const sent = own.head - start.head;
  const writes = state.writes.flatMap((write) => {
    const index = start.writes.findIndex(({ id }) => id === write.id);
    const outcome = own.writes[index - sent];
    return outcome === start.writes[index] ? write : (outcome ?? []);
  });
  state.head += state.writes.length - writes.length;
  state.writes = writes;
}
