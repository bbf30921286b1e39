// Opens a store's database for the latest session, and removes the data of any other.
//
// A full database is deleted and rebuilt, since Chromium may keep the space of deleted rows. While
// writes are queued, only its entries are deleted, because no copy of the queue would be durable.

import { clearBackup, readBackup } from "./backup.js";
import {
  TABLES,
  type Tables,
  type WriteRow,
  deleteDatabase,
  deleteEntries,
  flush,
  openDatabase,
} from "./database.js";
import { isQuotaError, readState, result, transact, writeState } from "./database.js";
import { STREAM_LOCK } from "./leader.js";
import {
  cachedLogin,
  hasLocalStorage,
  lastEnd,
  latest,
  recordLogin,
  recordedLogin,
} from "./login.js";
import {
  UNCONFIRMED,
  hasMigrationRecord,
  isDoubtful,
  recordMigration,
  removeMigrationRecord,
} from "./restore.js";
import { type Login, type State, beginConnecting, emptyState, nextState } from "./state.js";
import type { Write } from "./types.js";
import { backOff, webLocks } from "./util.js";

/** The space of deleted data becomes free a little later. These retries take 2 to 4 s. */
const REBUILD_RETRIES_MAX = 4;

/** The new state, the writes of other sessions, and the database or the reason for having none. */
export type Claim<V> = [
  state: State<V>,
  discarded: Write<V>[],
  database: IDBDatabase | undefined,
  storageError?: string,
];

/**
 * Stores a new login, or without one restores the latest. If that is in doubt, it opens no session
 * and deletes nothing.
 *
 * A tab that returns from memory passes its earlier `login` and `rejoin`, which amends the state.
 * `isFull` makes room even if the state still fits.
 */
export async function claimSession<V>(
  name: string,
  schema: number,
  login?: Login,
  rejoin?: (state: State<V>, stored: State<V> | undefined, tables: Tables) => void,
  isFull?: boolean,
): Promise<Claim<V>> {
  const refusal: Claim<V> = [
    emptyState(latest(), schema, undefined, []),
    [],
    undefined,
    UNCONFIRMED,
  ];
  // A tab whose database failed has recorded its login only in `localStorage`.
  if (!login && !hasLocalStorage()) {
    return refusal;
  }
  let database: IDBDatabase | undefined;
  let stored: State<V> | undefined;
  let writes = readBackup<V>(name);
  /** The state of the database that this claim has deleted. */
  let rebuilt: State<V> | undefined;
  /** Set once this claim has chosen to delete only the entries. */
  let isEvicting: boolean | undefined;
  let isRefused: boolean | undefined;
  /** Set if the database has missed the end of its session, even if that user has returned. */
  let hasEnded: boolean | undefined;
  /** Whether a tab is reading the stream, if the origin has Web Locks. */
  let hasStream: boolean | undefined;
  let recordingMigration: Promise<void> | undefined;
  const isNew = login && !rejoin;
  const [cached, wasMigrated] = await Promise.all([cachedLogin(name), hasMigrationRecord(name)]);
  if (wasMigrated && !login) {
    return refusal;
  }
  if (wasMigrated && isNew) {
    removeMigrationRecord(name);
  }
  /** Stored data from before this time belongs to a session that has ended. */
  const endedAt = (): number =>
    Math.max(recordedLogin(name)?.after ?? 0, lastEnd(stored?.session, cached) ?? 0);
  const winner = (): Login => {
    // A new login replaces the stored one, even if the clock has gone back.
    const isValid = !isNew && (login || !stored?.isUnconfirmed);
    const { session, since } = latest(
      isValid ? stored : undefined,
      rebuilt,
      login,
      isNew ? undefined : cached,
      recordedLogin(name),
    );
    return { session, since: Math.max(since, stored?.since ?? 0, endedAt()) };
  };
  const foreign = ({ session }: Login): Write<V>[] =>
    writes.filter((write) => hasEnded || write.session !== session);
  const restart = (owner: Login): State<V> => ({
    ...emptyState(hasEnded ? latest() : owner, schema, stored, writes),
    ...owner,
  });

  async function claim(tables: Tables): Promise<Claim<V>> {
    stored = await readState<V>(tables);
    // The writes outlive a corrupt state.
    writes =
      stored?.writes ?? (await result<WriteRow<V>[]>(tables[1].getAll())).map((row) => row.write);
    writes = stored || writes[0] ? writes : readBackup(name);
    const hasEntries = isFull && (await result<number>(tables[0].count())) > 1;
    const owner = winner();
    hasEnded = !!stored?.since && stored.since < endedAt();
    const isFormat1 = stored && !stored.queueSeq;
    if (isFormat1 && !wasMigrated) {
      recordingMigration ??= recordMigration(name);
    }
    if ((isRefused ??= !login && (isFormat1 || isDoubtful(owner, stored, cached, !!writes[0])))) {
      throw new Error(UNCONFIRMED);
    }
    // A tab whose session has ended must not impose its schema on the next one.
    const isOutsider = login && login.session !== owner.session;
    let state: State<V>;
    if (
      stored &&
      !hasEnded &&
      stored.session === owner.session &&
      (stored.schema === schema || isOutsider)
    ) {
      state = { ...nextState(stored), ...owner };
      state.isUnconfirmed &&= !isNew;
      if (!hasStream) {
        beginConnecting(state);
      }
    } else {
      tables[0].clear();
      state = restart(owner);
    }
    rejoin?.(state, stored, tables);
    if (isFull && !rebuilt && stored && !state.writes[0]) {
      rebuilt = state;
      if (!recordedLogin(name) && !state.isUnconfirmed) {
        void recordLogin(name, state.session);
      }
      // Requested within this transaction, so that no other tab accepts a write before it.
      void deleteDatabase(name);
      throw new DOMException("", "QuotaExceededError");
    }
    if (isFull && !isEvicting && hasEntries) {
      // The loop below deletes the entries, and then repeats this transaction.
      isEvicting = true;
      throw new DOMException("", "QuotaExceededError");
    }
    writeState(tables, state, stored);
    return [state, foreign(state), database];
  }

  for (let retries = 0; ; isFull = true) {
    try {
      await (isFull && flush());
      const locks = await webLocks()?.query();
      hasStream = locks?.held?.some((lock) => lock.name === STREAM_LOCK + name);
      database = await openDatabase(name);
      // A record that was still being written would outlast the next login.
      const claimed = await transact(database, "strict", claim).finally(() => recordingMigration);
      // Throws if another tab has begun a rebuild, and so may need the backup.
      database.transaction(TABLES);
      clearBackup(name);
      return claimed;
    } catch (error) {
      database?.close();
      if (isRefused) {
        return refusal;
      }
      // Without a database, the upgrade from format 1 may be what does not fit.
      if (isQuotaError(error) && (isEvicting || !database) && (await deleteEntries(name))) {
        isEvicting = true;
      }
      const isFreeing = rebuilt ?? isEvicting;
      const state = restart(winner());
      // A blocked database is left to the next claim, which can report its queued writes.
      const isBlocked = String(error).startsWith("TimeoutError");
      const isLogout = login && state.session === undefined && !isBlocked;
      const lacksTables = database && database.objectStoreNames.length < TABLES.length;
      if (foreign(state)[0]) {
        clearBackup(name);
      }
      // Another user's data must go, even if the database cannot be written. The caller retries.
      if (isLogout || hasEnded || lacksTables || (stored && stored.session !== state.session)) {
        const deletion = deleteDatabase(name);
        // If the database did not open, IndexedDB may never answer.
        await (database && deletion);
      } else if (isQuotaError(error) && (isFreeing ? retries < REBUILD_RETRIES_MAX : !isFull)) {
        await (isFreeing && backOff(retries++));
        continue;
      }
      return [state, foreign(state), undefined, String(error)];
    }
  }
}
