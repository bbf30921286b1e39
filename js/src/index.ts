// A browser cache that follows a Weft namespace and works offline.

export { watchInvalidations } from "./events.js";
export type { InvalidationEvent, WatchOptions } from "./events.js";
export { createStore } from "./store.js";
export type * from "./types.js";
