// The example's page: notes that follow the mesh, and can be edited offline.

import { createStore } from "weft-browser";

/** @import { SendResult, Store } from "weft-browser" */
/** @import { Note } from "./agent.js" */

/** @param {string} selector @param {ParentNode} parent */
const find = (selector, parent = document) =>
  /** @type {HTMLInputElement} */ (parent.querySelector(selector));
/** @param {unknown} message */
const tell = (message) => void (find("#notice").textContent = String(message));
/** @param {string} key */
const noteUrl = (key) => `/api/note?key=${encodeURIComponent(key)}`;

/** @param {string} url @param {RequestInit} [init] @returns {Promise<unknown>} */
async function call(url, init) {
  const response = await fetch(url, init);
  // A note that is too large has a verdict in the body. Other failures are worth a retry.
  if (!response.ok && response.status !== 413) {
    throw new Error(`the backend returned ${response.status}`);
  }
  return response.json();
}

/** @type {Store<Note>} */
const store = createStore({
  name: "notes",
  events: "/weft/events",
  async send({ key, value, base }, { signal }) {
    const init = { method: "PUT", body: JSON.stringify({ value, base }), signal };
    return /** @type {SendResult<Note>} */ (await call(noteUrl(key), init));
  },
  onDiscard(write, reason) {
    if (reason !== "logout") {
      tell(`Not saved (${reason}): ${write.value?.text}`);
    }
  },
});

/** Shows a note in a form, and returns a function that stops. @param {HTMLFormElement} form */
function bindNote(form) {
  const key = `${store.status.session}:${form.name}`;
  const [input, state] = [find("input", form), find("output", form)];
  /** @type {Note | undefined} The note that the text in the input is based on. */
  let base;
  let isEdited = false;

  async function render() {
    const shown = await store.load(key, async ({ signal, headers }) => {
      const reply = await call(noteUrl(key), { signal, headers });
      return /** @type {{ value?: Note }} */ (reply).value;
    });
    // A stale value is shown at once. The subscription reports the reloaded one.
    state.value = shown.pending ? "queued" : shown.stale ? "stale" : "saved";
    if (!isEdited) {
      base = shown.value;
      input.value = base?.text ?? "";
    }
  }
  const update = () => void render().catch(() => (state.value = "offline"));

  input.value = state.value = "";
  input.oninput = () => (isEdited = true);
  form.onsubmit = (event) => {
    event.preventDefault();
    tell("");
    const note = { text: input.value, version: crypto.randomUUID() };
    store.mutate(key, note, { base }).then(() => {
      base = note;
      isEdited = input.value !== note.text;
      update();
    }, tell);
  };
  update();
  return store.subscribe(key, update);
}

let peer = "";
/** @type {string | undefined} */
let shownSession;
/** @type {(() => void)[]} */
let subscriptions = [];

function showStatus() {
  const { session, live, pendingWrites, storageError, loadError } = store.status;
  if (session !== shownSession) {
    shownSession = session;
    subscriptions.forEach((stop) => stop());
    subscriptions = session ? [...document.forms].map(bindNote) : [];
  }
  find("main").hidden = !session;
  find("#sign-in").hidden = !!session;
  find("#status").textContent = [
    session ? `Signed in as ${session}` : "Signed out",
    peer && `peer ${peer}`,
    session && (live ? "live" : "not connected"),
    pendingWrites > 0 && `${pendingWrites} queued`,
    loadError && `retrying (${loadError})`,
    storageError && `memory only (${storageError})`,
  ]
    .filter(Boolean)
    .join(" · ");
}

/** Opens the store for the backend's session, or for the stored one if the backend is down. */
async function start() {
  const reply = await call("/api/session").catch(() => undefined);
  const session = /** @type {{ user?: string, peer: string } | undefined} */ (reply);
  peer = session?.peer ?? "";
  await (!session
    ? store.restoreSession()
    : session.user
      ? store.init(session.user)
      : store.logout());
  showStatus();
}

for (const button of document.querySelectorAll("#sign-in button, #sign-out")) {
  const { value: user } = /** @type {HTMLButtonElement} */ (button);
  button.addEventListener("click", () => {
    tell("");
    if (user || !store.status.pendingWrites || confirm("Discard the edits that are not saved?")) {
      call(`/api/session?user=${user}`, { method: "PUT" })
        .then(start)
        .catch(() => tell("Cannot sign in or out: the backend is unreachable."));
    }
  });
}
store.onStatus(showStatus);
await start();
