// Packs invalidations and intents into requests of the size that the agent accepts.

import type { Intent, Invalidation, Selection } from "./agent.ts";
import type { Change } from "./changes.ts";

/** The agent takes 10,000 texts and 4 MiB in a request. JSON needs up to 6 bytes a character. */
const TEXTS_MAX = 10_000;
const CHARACTERS_MAX = 600_000;
/** The agent's limit on a list of objects. */
const INTENTS_MAX = 128;
/** These IDs fit into the rest of the 4 MiB. */
const ENDS_MAX = 10_000;

/** What one cache sends in one attempt, in this order. */
export interface Batch {
  begin: Intent[];
  changes: readonly Change[];
  inDoubt: readonly Change[];
  end: number[];
}

/** Divides changes into parts that each fit into a request. */
export function* selectionsOf(changes: readonly Change[]): Generator<Selection> {
  let selection = { keys: [] as string[], tags: [] as string[] };
  let room = new Room();
  for (const change of changes) {
    if (change.kind === "all") {
      yield { all: true };
      return;
    }
    for (const text of change.texts) {
      while (!room.take(1, text.length)) {
        yield selection;
        selection = { keys: [], tags: [] };
        room = new Room();
      }
      selection[change.kind === "tag" ? "tags" : "keys"].push(text);
    }
  }
  if (selection.keys.length + selection.tags.length > 0) {
    yield selection;
  }
}

/** Returns the requests of a batch, which is usually one. */
export function requestsOf(namespace: string, batch: Batch): Invalidation[] {
  const requests: Invalidation[] = [];
  let room = new Room();
  /** Returns the last request, or a new one if that cannot take the selection. */
  const requestFor = (
    { keys = [], tags = [] }: Selection,
    accepts: (last: Invalidation) => boolean,
  ): Invalidation => {
    const count = keys.length + tags.length;
    const characters = keys.concat(tags).reduce((sum, text) => sum + text.length, 0);
    const last = requests.at(-1);
    if (last && accepts(last) && room.take(count, characters)) {
      return last;
    }
    room = new Room();
    room.take(count, characters);
    const request = { namespace };
    requests.push(request);
    return request;
  };

  for (const intent of batch.begin) {
    const request = requestFor(intent, (last) => last.begin!.length < INTENTS_MAX);
    (request.begin ??= []).push(intent);
  }
  for (const selection of selectionsOf(batch.changes)) {
    const request = requestFor(selection, (last) => !last.keys && !last.all);
    Object.assign(request, selection);
  }
  for (const selection of selectionsOf(batch.inDoubt)) {
    const request = requestFor(selection, () => false);
    Object.assign(request, selection, { in_doubt: true });
  }
  // An intent must outlast the invalidation of its write.
  for (let start = 0; start < batch.end.length; start += ENDS_MAX) {
    requestFor({}, (last) => !last.end).end = batch.end.slice(start, start + ENDS_MAX);
  }
  return requests;
}

/** The space that is left in a request. */
class Room {
  #texts = TEXTS_MAX;
  #characters = CHARACTERS_MAX;

  take(texts: number, characters: number): boolean {
    if (texts > this.#texts || characters > this.#characters) {
      return false;
    }
    this.#texts -= texts;
    this.#characters -= characters;
    return true;
  }
}
