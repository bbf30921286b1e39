// Opens a store's database for one session, and removes the data of any other.

import { STATE_KEY, openDatabase, result, transact } from "./database.js";
import { type State, beginConnecting, emptyState } from "./state.js";
import { webLocks } from "./util.js";

/** Selects the session that is already stored. */
export const RESTORE = 0;

/** The new state, the state that it replaced, and the database or the reason for having none. */
export type Claim<V> = [
  state: State<V>,
  replaced: State<V> | undefined,
  database: IDBDatabase | undefined,
  storageError?: string,
];

/** Makes `wanted` the stored session, or logs out if it is `undefined`. */
export async function claimSession<V>(
  name: string,
  schema: number,
  wanted: string | typeof RESTORE | undefined,
): Promise<Claim<V>> {
  let database: IDBDatabase | undefined;
  let stored: State<V> | undefined;
  let session = wanted === RESTORE ? undefined : wanted;
  try {
    const locks = await webLocks()?.query();
    database = await openDatabase(name);
    const mode = wanted === undefined ? "strict" : "relaxed";
    return await transact<V, Claim<V>>(database, mode, (rows, state) => {
      stored = state;
      session = wanted === RESTORE ? state?.session : wanted;
      if (!state || state.session !== session || state.schema !== schema) {
        rows.clear();
        state = emptyState(session, schema, state);
      } else if (!locks?.held?.some((lock) => lock.name === name)) {
        // No tab is reading the stream.
        beginConnecting(state);
      }
      rows.put(state, STATE_KEY);
      return [state, stored, database];
    });
  } catch (error) {
    database?.close();
    // Another user's data must go, even if the database cannot be written.
    if (wanted === undefined || (stored && stored.session !== session)) {
      const deletion = (async () => result(indexedDB.deleteDatabase(name)))();
      // If the database did not open, IndexedDB may be missing or may never answer.
      await (database ? deletion : void deletion.catch(() => undefined));
    }
    return [emptyState(session, schema, stored), stored, undefined, String(error)];
  }
}
