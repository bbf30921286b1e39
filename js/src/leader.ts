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
 * A leader's answer is the time of its claim, and a random text that breaks ties. Release 03dc0ac3
 * omits `isCurrent`.
 */
type Message = "probe" | "resigned" | [claimedAt: number, id: string, isCurrent?: true];

/**
 * Calls `lead` whenever this tab becomes the leader, with a signal that ends its turn.
 *
 * `work` decides between this tab and one of release 03dc0ac3. If it returns `true`, this tab takes
 * over at once. If it returns the ID of a task, it takes over when that has waited from one probe
 * to the next. If it returns nothing, it gives way to other tabs.
 */
export function inOneTab(
  name: string,
  signal: AbortSignal,
  lead: (turn: AbortSignal) => void,
  work?: () => true | string | undefined,
): void {
  whileActive(signal, async (active) => {
    const id = newId();
    let locks = webLocks();
    let turn: AbortController | undefined;
    let isLeading = false;
    let isAnswered = true;
    let claimedAt = 0;
    /** The work at the last two probes. */
    let waiting: unknown[] = [];

    // This listener runs before the one that closes the channel.
    active.addEventListener("abort", () => isLeading && post("resigned"));
    const post = openChannel<Message>("leader:" + name, active, (message) => {
      if (message === "probe") {
        announce();
        if (isLeading && work && !work()) {
          // A new request for the lock waits behind those of the other tabs.
          (locks ? claim : stepDown)();
          post("resigned");
        }
      } else if (message === "resigned") {
        if (!locks && !isLeading) {
          claim();
        }
      } else {
        isAnswered = true;
        const [otherAt, other, isCurrent] = message;
        if (!isCurrent && work?.() && (work() === true || work() === waiting[0])) {
          if (!(locks && isLeading)) {
            claimedAt = Math.max(claimedAt, otherAt);
            claim(true);
          }
        } else if (!locks && (otherAt === claimedAt ? other > id : otherAt > claimedAt)) {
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
      waiting = [waiting[1], work?.()];
      post("probe");
      await sleep(PROBE_INTERVAL_MS, active);
    }
  });
}
