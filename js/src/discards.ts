// Reports a discarded write in the tab that made it, or in this tab if that one does not answer.

import type { StoreOptions } from "./types.js";
import { childOf, newId, openChannel, sleep } from "./util.js";

/** A tab that takes longer may be closed or frozen. If it was only slow, both tabs report. */
const ANSWER_WAIT_MS = 1_000;

type OnDiscard<V> = NonNullable<StoreOptions<V>["onDiscard"]>;
type Discard<V> = Parameters<OnDiscard<V>>;
type Message<V> = "probe" | "present" | Discard<V>;

export interface Discards<V> {
  /** Returns an idempotency key whose first half identifies this tab. */
  newWriteId(): string;
  /** Looks for the write's tab, and returns a function that reports the discard once. */
  prepare(...discard: Discard<V>): Promise<() => void>;
  /** Leaves the reports of this tab's writes to the other tabs. */
  close(): void;
}

export function createDiscards<V>(onDiscard: OnDiscard<V> | undefined): Discards<V> {
  const tab = newId();
  let listening: AbortController | undefined;
  /** The tab that last failed to answer. Its further writes do not wait again. */
  let absent: string | undefined;

  const report = (discard: Discard<V>): void => queueMicrotask(() => onDiscard?.(...discard));
  const open = (author: string, signal: AbortSignal, receive?: (message: Message<V>) => void) =>
    openChannel("weft-tab:" + author, signal, receive);

  async function answers(author: string): Promise<boolean> {
    const wait = childOf();
    open(author, wait.signal, (message) => message === "present" && wait.abort(message))("probe");
    await sleep(ANSWER_WAIT_MS, wait.signal, "pagehide");
    wait.abort();
    return wait.signal.reason === "present";
  }

  return {
    newWriteId() {
      if (!listening) {
        const post = open(tab, (listening = childOf()).signal, (message) =>
          typeof message === "string" ? post("present") : report(message),
        );
      }
      return tab + "-" + newId();
    },
    async prepare(...discard) {
      const author = discard[0].id.split("-", 2).join("-");
      const isOwn = author === tab;
      const isPresent = !isOwn && author !== absent && onDiscard && (await answers(author));
      if (!isPresent) {
        absent = author;
      }
      const once = childOf();
      return () => {
        if (!isOwn) {
          open(author, once.signal)(discard);
        }
        if (!isPresent && !once.signal.aborted) {
          report(discard);
        }
        once.abort();
      };
    },
    close() {
      listening?.abort();
      listening = undefined;
    },
  };
}
