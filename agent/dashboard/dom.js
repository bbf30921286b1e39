// Describes the page as a tree of plain objects, and updates the document to match it.
//
// This is the only module that writes to the document. It creates nodes instead of parsing markup
// and passes all text through `visible`, so a screen cannot forget to escape a name. Updating in
// place preserves focus, scroll positions and text selections while the data changes.

import { visible } from "./text.js";

const SVG = "http://www.w3.org/2000/svg";
const TEXT_ATTRIBUTES = new Set(["title", "aria-label", "value"]);

/**
 * Attributes, and listeners named `on...`. An attribute that is `false` or missing is omitted.
 * `key` identifies an element among its siblings, and `mounted` is called once it is in the page.
 * @typedef {Record<string, string | number | boolean | null | undefined | Listener>} Props
 */
/** @typedef {(argument: any) => unknown} Listener */
/** @typedef {{tag: string, id: string, props: Props, children: (View | string)[]}} View */
/** @typedef {View | string | false | null | undefined | Children} Child */
/** @typedef {Child[]} Children */

/** The view that each element shows. @type {WeakMap<Node, View>} */
const shown = new WeakMap();

/**
 * Describes an element.
 * @param {string} selector A tag and its fixed classes, such as `div.card`.
 * @param {Props} [props]
 * @param {Children} children
 * @returns {View}
 */
export function h(selector, props = {}, ...children) {
  const [tag, ...classes] = selector.split(".");
  const { key = "", ...rest } = props;
  rest.class = [...classes, rest.class].filter(Boolean).join(" ") || null;
  return { tag, id: `${selector} ${key}`, props: rest, children: flatten(children) };
}

/** @param {Children} children @returns {(View | string)[]} */
function flatten(children) {
  return children.flatMap((child) => (Array.isArray(child) ? flatten(child) : child || []));
}

/**
 * Calls `view` and shows its result in `root`, now and after each `redraw`.
 * @param {Element} root
 * @param {() => Children} view
 */
export function mount(root, view) {
  draw = () => updateChildren(root, flatten(view()));
  draw();
}

let draw = () => {};
let isScheduled = false;

/** Updates the page once the current task has made all of its changes. */
export function redraw() {
  if (!isScheduled) {
    isScheduled = true;
    queueMicrotask(() => {
      isScheduled = false;
      draw();
    });
  }
}

/** @param {string} title */
export function setTitle(title) {
  document.title = visible(title);
}

/** @param {Element} parent @param {(View | string)[]} children */
function updateChildren(parent, children) {
  /** @type {Map<string | undefined, ChildNode[]>} */
  const unused = new Map();
  for (const node of parent.childNodes) {
    const id = shown.get(node)?.id;
    unused
      .set(id, unused.get(id) ?? [])
      .get(id)
      ?.push(node);
  }
  const nodes = children.map((child) => {
    const reused = unused.get(typeof child === "string" ? undefined : child.id)?.shift();
    return reused ?? create(parent, child);
  });
  // Moving an element takes away its focus. Removing the others first avoids most moves.
  for (const node of [...unused.values()].flat()) {
    node.remove();
  }
  let next = parent.firstChild;
  for (const [index, node] of nodes.entries()) {
    if (node === next) {
      next = node.nextSibling;
    } else {
      parent.insertBefore(node, next);
    }
    const child = children[index];
    if (typeof child !== "string") {
      updateElement(/** @type {Element} */ (node), child);
    } else if (node.textContent !== visible(child)) {
      node.textContent = visible(child);
    }
  }
}

/** @param {Element} parent @param {View | string} child */
function create(parent, child) {
  if (typeof child === "string") {
    return document.createTextNode("");
  }
  return document.createElementNS(child.tag === "svg" ? SVG : parent.namespaceURI, child.tag);
}

/** @param {Element} element @param {View} view */
function updateElement(element, view) {
  const before = shown.get(element)?.props;
  shown.set(element, view);
  for (const name of Object.keys({ ...before, ...view.props })) {
    const value = view.props[name];
    if (value === before?.[name] || name === "mounted") {
      continue;
    }
    if (name.startsWith("on")) {
      element.addEventListener(name.slice(2), dispatch);
    } else if (name === "value" && element instanceof HTMLInputElement) {
      element.value = String(value);
    } else if (value === false || value === null || value === undefined) {
      element.removeAttribute(name);
    } else {
      const text = value === true ? "" : String(value);
      element.setAttribute(name, TEXT_ATTRIBUTES.has(name) ? visible(text) : text);
    }
  }
  updateChildren(element, view.children);
  if (!before && typeof view.props.mounted === "function") {
    view.props.mounted(element);
  }
}

/** Calls the current view's listener, and shows the changes that it made. @param {Event} event */
function dispatch(event) {
  const listener = shown.get(/** @type {Node} */ (event.currentTarget))?.props[`on${event.type}`];
  if (typeof listener === "function") {
    listener(event);
    redraw();
  }
}
