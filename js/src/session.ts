// Opens a store's database for the latest session, and removes the data of any other.
//
// A full database is deleted and rebuilt without its entries. Deleting rows does not help in
// Chromium: it takes more space, until later writes cause a compaction, and those are refused.

import { readBackup, writeBackup } from "./backup.js";
import {
  TABLES,
  type Tables,
  type WriteRow,
  deleteDatabase,
  flush,
  openDatabase,
} from "./database.js";
import { isQuotaError, readState, result, transact, writeState } from "./database.js";
import { latest, recordLogin, recordedLogin } from "./login.js";
import { type Login, type State, beginConnecting, emptyState, nextState } from "./state.js";
import type { Write } from "./types.js";
import { backOff, webLocks } from "./util.js";

/** The space of a deleted database becomes free a little later. These retries take 2 to 4 s. */
const REBUILD_RETRIES_MAX = 4;

/** The new state, the writes of other sessions, and the database or the reason for having none. */
export type Claim<V> = [
  state: State<V>,
  discarded: Write<V>[],
  database: IDBDatabase | undefined,
  storageError?: string,
];

/**
 * Stores a new login, or without one restores the latest.
 *
 * A tab that returns from memory passes its earlier `login` and `rejoin`, which amends the state.
 * `isFull` rebuilds the database even if the state still fits.
 */
export async function claimSession<V>(
  name: string,
  schema: number,
  login?: Login,
  rejoin?: (state: State<V>, stored: State<V> | undefined, tables: Tables) => void,
  isFull?: boolean,
): Promise<Claim<V>> {
  let database: IDBDatabase | undefined;
  let stored: State<V> | undefined;
  let writes = readBackup<V>(name);
  /** The state of the database that this claim has deleted. */
  let rebuilt: State<V> | undefined;
  const isNew = login && !rejoin;
  const winner = (): Login => {
    // A new login replaces the stored one, even if the clock has gone back.
    const isValid = !isNew && (login || !stored?.isUnconfirmed);
    const { session, since } = latest(
      isValid ? stored : undefined,
      rebuilt,
      login,
      recordedLogin(name),
    );
    return { session, since: Math.max(since, stored?.since ?? 0) };
  };
  const foreign = ({ session }: Login): Write<V>[] =>
    writes.filter((write) => write.session !== session);

  async function claim(tables: Tables, hasLeader?: boolean): Promise<Claim<V>> {
    stored = await readState<V>(tables);
    // The writes outlive a corrupt state.
    writes =
      stored?.writes ?? (await result<WriteRow<V>[]>(tables[1].getAll())).map((row) => row.write);
    writes = stored || writes[0] ? writes : readBackup(name);
    const owner = winner();
    // A tab whose session has ended must not impose its schema on the next one.
    const isOutsider = login && login.session !== owner.session;
    let state: State<V>;
    if (stored && stored.session === owner.session && (stored.schema === schema || isOutsider)) {
      state = { ...nextState(stored), ...owner };
      state.isUnconfirmed &&= !isNew;
      if (!hasLeader) {
        beginConnecting(state);
      }
    } else {
      tables[0].clear();
      state = emptyState(owner, schema, stored, writes);
    }
    rejoin?.(state, stored, tables);
    if (isFull && !rebuilt && stored && writeBackup(name, state.writes)) {
      rebuilt = state;
      if (!recordedLogin(name) && !state.isUnconfirmed) {
        recordLogin(name, state.session);
      }
      // Requested within this transaction, so that no other tab accepts a write after the backup.
      void deleteDatabase(name);
      throw new DOMException("", "QuotaExceededError");
    }
    if (isFull) {
      // In Firefox, the backup counts towards the same quota, but deleting rows frees space.
      tables[0].clear();
    }
    writeState(tables, state, stored);
    return [state, foreign(state), database];
  }

  for (let retries = 0; ; isFull = true) {
    try {
      await (isFull && flush());
      const locks = await webLocks()?.query();
      const hasLeader = locks?.held?.some((lock) => lock.name === name);
      database = await openDatabase(name);
      const claimed = await transact(database, "strict", (tables) => claim(tables, hasLeader));
      // Throws if another tab has begun a rebuild, and so needs the backup.
      database.transaction(TABLES);
      writeBackup(name, []);
      return claimed;
    } catch (error) {
      database?.close();
      const state = emptyState(winner(), schema, stored, writes);
      const isLogout = login && state.session === undefined;
      const lacksTables = database && database.objectStoreNames.length < TABLES.length;
      if (foreign(state)[0]) {
        writeBackup(name, []);
      }
      // Another user's data must go, even if the database cannot be written. The caller retries.
      if (isLogout || lacksTables || (stored && stored.session !== state.session)) {
        const deletion = deleteDatabase(name);
        // If the database did not open, IndexedDB may never answer.
        await (database && deletion);
      } else if (isQuotaError(error) && (rebuilt ? retries < REBUILD_RETRIES_MAX : !isFull)) {
        await (rebuilt && backOff(retries++));
        continue;
      }
      return [state, foreign(state), undefined, String(error)];
    }
  }
}
