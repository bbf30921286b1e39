// Repeats invalidations after a delay. Its timers do not keep the process alive.

import { type Change, Changes } from "./changes.ts";

/** Due times are rounded up by a tenth of the delay, within these limits, to share timers. */
const SLOT_MIN_MS = 100;
const SLOT_MAX_MS = 1_000;

export type Task = (changes: readonly Change[]) => void;

/** All caches share the slots, so that an outer cache is never repeated before its inner one. */
const slots = new Map<number, Map<Task, Changes>>();

/** Passes `changes` to `task` after the delay, together with others that are due then. */
export function later(delayMs: number, task: Task, changes: readonly Change[]): void {
  slotAfter(delayMs, task).add(changes);
}

/** Returns the set that `task` gets after the delay. */
export function slotAfter(delayMs: number, task: Task): Changes {
  const width = Math.min(Math.max(delayMs / 10, SLOT_MIN_MS), SLOT_MAX_MS);
  const now = performance.now();
  const due = Math.ceil((now + delayMs) / width) * width;
  const slot = slots.getOrInsertComputed(due, () => {
    setTimeout(run, Math.ceil(due - now), due).unref();
    return new Map();
  });
  return slot.getOrInsertComputed(task, () => new Changes());
}

function run(due: number): void {
  const slot = slots.get(due);
  slots.delete(due);
  slot?.forEach((changes, task) => task(changes.toList()));
}
