// Tells whether a call is inside `changing`, where a load can see rows that are not committed.

import { AsyncLocalStorage } from "node:async_hooks";

/** Timers and connections inherit a context and outlive it, so it counts its open writes. */
const context = new AsyncLocalStorage<{ open: number }>();
/** Spares hits the lookup of the context. */
let openInProcess = 0;

export function isWriting(): boolean {
  return openInProcess > 0 && (context.getStore()?.open ?? 0) > 0;
}

export async function whileWriting<T>(write: () => T | PromiseLike<T>): Promise<T> {
  const scope = isWriting() ? context.getStore()! : { open: 0 };
  scope.open++;
  openInProcess++;
  try {
    // A lazy query starts only when it is awaited, which must happen in the context too.
    return await context.run(scope, async () => await write());
  } finally {
    scope.open--;
    openInProcess--;
  }
}
