// A sortable table whose rows stay in place while they are pointed at or focused.

import { h } from "./dom.js";
import { byName } from "./text.js";

/** @import { Child, Props } from "./dom.js" */

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => Child} cell
 * @property {(row: Row) => string | number | null | undefined} [sortBy] Makes the column sortable.
 * @property {boolean} [isNumeric] Aligns it to the right, and sorts the largest first.
 */

/**
 * A right-aligned, sortable column of figures.
 * @template Row
 * @param {string} title
 * @param {(row: Row) => number | null | undefined} figure
 * @param {(figure: number | null | undefined) => Child} format
 * @returns {Column<Row>}
 */
export function figureColumn(title, figure, format) {
  return { title, cell: (row) => format(figure(row)), sortBy: figure, isNumeric: true };
}

/** @template Row */
export class Table {
  /** @type {Column<Row> | null} */
  #sorted = null;
  #isDescending = false;
  /** The position of each row when the table was last drawn. @type {Map<string, number>} */
  #positions = new Map();
  /** @type {Element | null} */
  #body = null;

  /**
   * @param {string} label
   * @param {(row: Row) => string} keyOf
   * @param {Column<Row>[]} columns The first one holds the row headers.
   */
  constructor(label, keyOf, columns) {
    this.label = label;
    this.keyOf = keyOf;
    this.columns = columns;
  }

  /** @param {Row[]} rows In their default order. @param {(row: Row) => Props} [propsOf] */
  view(rows, propsOf) {
    const body = this.#order(rows).map((row) => {
      const cells = this.columns.map(({ cell, isNumeric }, index) =>
        h(index ? "td" : "th", { scope: !index && "row", class: isNumeric && "number" }, cell(row)),
      );
      return h("tr", { key: this.keyOf(row), ...propsOf?.(row) }, cells);
    });
    // A region that scrolls must be reachable by keyboard.
    return h(
      "div.scroll",
      { key: this.label, tabindex: 0, role: "group", "aria-label": this.label },
      h(
        "table.data",
        { "aria-label": this.label },
        h(
          "thead",
          {},
          h(
            "tr",
            {},
            this.columns.map((column) => this.#header(column)),
          ),
        ),
        h("tbody", { mounted: (element) => (this.#body = element) }, body),
      ),
    );
  }

  /** @param {Column<Row>} column */
  #header(column) {
    const isSorted = column === this.#sorted;
    const onclick = () => {
      this.#isDescending = isSorted ? !this.#isDescending : Boolean(column.isNumeric);
      this.#sorted = column;
      this.#positions.clear();
    };
    const direction = isSorted && (this.#isDescending ? "descending" : "ascending");
    return h(
      "th",
      { scope: "col", class: column.isNumeric && "number", "aria-sort": direction },
      column.sortBy ? h("button", { type: "button", onclick }, column.title) : column.title,
    );
  }

  /** @param {Row[]} rows */
  #order(rows) {
    const sortBy = this.#sorted?.sortBy;
    const ordered = sortBy
      ? rows.toSorted((a, b) => this.#compare(sortBy(a), sortBy(b)))
      : [...rows];
    if (this.#body?.matches(":hover, :has(:focus-visible)")) {
      const position = (/** @type {Row} */ row) =>
        this.#positions.get(this.keyOf(row)) ?? rows.length;
      ordered.sort((a, b) => position(a) - position(b));
    }
    this.#positions = new Map(ordered.map((row, index) => [this.keyOf(row), index]));
    return ordered;
  }

  /** Puts unknown values last in both directions. @param {unknown} a @param {unknown} b */
  #compare(a, b) {
    const sign = this.#isDescending ? -1 : 1;
    if (typeof a === "number" && typeof b === "number") {
      return sign * (a - b);
    }
    if (typeof a === "string" && typeof b === "string") {
      return sign * byName(a, b);
    }
    return Number(a === null || a === undefined) - Number(b === null || b === undefined);
  }
}
