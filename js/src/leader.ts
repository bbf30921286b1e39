// Leader election between the tabs of an origin.
//
// The leader holds a Web Lock, and answers the probes of the other tabs. They take the lock away if
// it stops answering, since a tab can hang or be suspended without any event. On origins without
// Web Locks, the tab with the latest claim leads.

import { aborted, childOf, newId, openChannel, sleep, webLocks, whileActive } from "./util.js";

/** A leader must answer each probe before the next. Browsers throttle timers, but not messages. */
const PROBE_INTERVAL_MS = 5_000;

/** The prefix of the lock for a store's stream. The lock for its queue has the store's name. */
export const STREAM_LOCK = "events:";

/**
 * A leader's answer is the time of its claim, and a random text that breaks ties. A tab of 0.1.3
 * takes the lock from a leader that omits `isCurrent`.
 */
type Message = "probe" | "resigned" | [claimedAt: number, id: string, isCurrent: true];

/** Calls `lead` whenever this tab becomes the leader, with a signal that ends its turn. */
export function inOneTab(
  name: string,
  signal: AbortSignal,
  lead: (turn: AbortSignal) => void,
): void {
  whileActive(signal, async (active) => {
    const id = newId();
    let locks = webLocks();
    let turn: AbortController | undefined;
    let isLeading = false;
    let isAnswered = true;
    let claimedAt = 0;

    // This listener runs before the one that closes the channel.
    active.addEventListener("abort", () => isLeading && post("resigned"));
    const post = openChannel<Message>("leader:" + name, active, (message) => {
      if (message === "probe") {
        announce();
      } else if (message === "resigned") {
        if (!locks && !isLeading) {
          claim();
        }
      } else {
        isAnswered = true;
        const [otherAt, other] = message;
        if (!locks && (otherAt === claimedAt ? other > id : otherAt > claimedAt)) {
          claimedAt = otherAt;
          stepDown();
        }
      }
    });

    function announce(): void {
      if (isLeading) {
        post([claimedAt, id, true]);
      }
    }

    function stepDown(): void {
      isLeading = false;
      turn?.abort();
    }

    function claim(steal?: boolean): void {
      stepDown();
      const { signal } = (turn = childOf(active));
      let wasGranted = false;
      const run = (): Promise<unknown> => {
        if (!signal.aborted) {
          wasGranted = isLeading = true;
          claimedAt = Math.max(Date.now(), claimedAt + 1);
          announce();
          lead(signal);
        }
        return aborted(signal);
      };
      (locks?.request(name, steal ? { steal } : { signal }, run) ?? run()).catch(() => {
        if (!signal.aborted) {
          // Another tab took the lock away, or the browser denies locks to this site.
          locks = wasGranted ? locks : undefined;
          claim();
        }
      });
    }

    claim();
    while (!active.aborted) {
      if (!isAnswered && !isLeading) {
        claim(true);
      }
      isAnswered = isLeading;
      post("probe");
      await sleep(PROBE_INTERVAL_MS, active);
    }
  });
}
