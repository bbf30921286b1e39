// Decides whether a stored session may be restored, or a later login could have gone unrecorded.
//
// A tab of format 1 cannot store a login in a migrated database. The migration therefore leaves a
// record, and no session is restored until a login that began later removes it.

import { cachedLogin, latest, recordLogin, recordedLogin, removeRecord } from "./login.js";
import type { Login, State } from "./state.js";

export const UNCONFIRMED = "cannot confirm the stored session; call init";
/** The prefix of the migration's record. Releases 0.1.2 and 0.1.3 write it too. */
const MIGRATION = "upgrade:";

/** Records a migration from format 1, and resolves once the record is durable. */
export async function recordMigration(name: string): Promise<void> {
  const { written, finish } = recordLogin(MIGRATION + name, undefined);
  await (written ?? finish(false));
}

/** Returns whether no login has followed a migration from format 1. */
export async function hasMigrationRecord(name: string): Promise<boolean> {
  return latest(await cachedLogin(MIGRATION + name), recordedLogin(MIGRATION + name)).since > 0;
}

export const removeMigrationRecord = (name: string): void => removeRecord(MIGRATION + name);

/** Returns whether `owner`, the latest known login, may not be the current user. */
export function isDoubtful<V>(
  owner: Login,
  stored: State<V> | undefined,
  cached: Login | undefined,
  hasWrites: boolean,
): boolean {
  // A later login would have removed this record, whatever the clock said.
  if (cached && cached.session !== owner.session) {
    return true;
  }
  if (stored && stored.session !== owner.session) {
    // A login of format 1 has no time, so it could be later than the record.
    return !stored.since;
  }
  // If the database was deleted, a logout may have done so.
  return owner.session !== undefined && !(stored ?? hasWrites);
}
