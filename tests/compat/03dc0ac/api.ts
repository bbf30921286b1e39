// The fields that weft-browser gained in 03dc0ac. This compiles only while they remain compatible.

import type * as main from "weft-browser";
import type * as events from "weft-browser/events";

type V = { name: string };
type Assignable<From, To> = [From] extends [To] ? true : false;

true satisfies Assignable<number | undefined, main.StoreOptions<V>["loadTimeout"]>;
true satisfies Assignable<string | undefined, main.WatchOptions["session"]>;
true satisfies Assignable<string | undefined, events.WatchOptions["session"]>;
true satisfies Assignable<main.Loaded<V>["error"], unknown>;
true satisfies Assignable<main.Snapshot<V>["error"], unknown>;
true satisfies Assignable<main.Status["loadError"], string | undefined>;
