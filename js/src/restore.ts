// Decides whether a stored session may be restored, or a later login could have gone unrecorded.
//
// A tab of format 1 cannot open an upgraded database. Its logout deletes the database, but its
// login is only a broadcast, and nothing shows when that tab has closed.

import { cachedLogin, latest, recordLogin, recordedLogin } from "./login.js";
import type { Login, State } from "./state.js";

export const UNCONFIRMED = "cannot confirm the stored session; call init";
const OLD_TAB = "upgrade:";
/** How long a tab of format 1 is assumed to stay open after it was last noticed. */
const OLD_TAB_MS = 7 * 86_400_000;

/** Notes that a tab of format 1 is open. */
export const recordOldTab = (name: string): unknown =>
  recordLogin(OLD_TAB + name, undefined).finish(false);

/** Notes an upgrade from format 1. Frozen and signed-out tabs do not count as active. */
export function noteUpgrade(name: string, hasActiveTab = true): void {
  console.warn(`${name}: tabs of release fc357ba can no longer store a login; reload them`);
  if (hasActiveTab) {
    recordOldTab(name);
  }
}

/** Returns the time before which a login may have been followed by one in a tab of format 1. */
export async function oldTabUntil(name: string): Promise<number> {
  const { since } = latest(await cachedLogin(OLD_TAB + name), recordedLogin(OLD_TAB + name));
  return since > 0 ? since + OLD_TAB_MS : 0;
}

/** Returns whether `owner`, the latest known login, may not be the current user. */
export function isDoubtful<V>(
  owner: Login,
  stored: State<V> | undefined,
  cached: Login | undefined,
  hasWrites: boolean,
  trustedSince = 0,
): boolean {
  // A later login would have removed this record, whatever the clock said.
  if (cached && cached.session !== owner.session) {
    return true;
  }
  if (stored && stored.session !== owner.session) {
    // A login of format 1 has no time, so it could be later than the record.
    return !stored.since;
  }
  // A logout of format 1 leaves neither a state nor writes.
  return owner.session !== undefined && (owner.since < trustedSince || !(stored ?? hasWrites));
}
