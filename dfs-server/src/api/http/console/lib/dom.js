// Element construction. Strings always become text nodes, so no data is ever parsed as HTML.

/** @typedef {Node | string | false | null | undefined} Child */

/** @param {Child[]} children */
const present = (children) => /** @type {(Node | string)[]} */ (children.filter(Boolean));

/**
 * Creates an HTML element. Children that are falsy are left out.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Partial<HTMLElementTagNameMap[Tag]> | string} [properties] A string is the class name.
 * @param {Child[]} children
 */
export function h(tag, properties = {}, ...children) {
  const element = document.createElement(tag);
  Object.assign(element, typeof properties === "string" ? { className: properties } : properties);
  element.append(...present(children));
  return element;
}

/**
 * Creates an SVG element.
 * @param {keyof SVGElementTagNameMap} tag
 * @param {Record<string, string>} attributes
 * @param {Node[]} children
 */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/**
 * Replaces the children of an element. If that removes the focus, the element takes it, so that
 * keyboard navigation continues nearby.
 * @param {HTMLElement} parent
 * @param {Child[]} children
 */
export function fill(parent, ...children) {
  const hadFocus = parent.contains(document.activeElement);
  parent.replaceChildren(...present(children));
  if (hadFocus) {
    parent.tabIndex = -1;
    parent.focus({ preventScroll: true });
  }
}

/**
 * Like `fill`, but does not detach children that stay, which would interrupt a click on them.
 * @param {Element} parent
 * @param {Element[]} children
 */
export function reconcile(parent, children) {
  const wanted = new Set(children);
  for (const child of [...parent.children]) if (!wanted.has(child)) child.remove();
  children.forEach((child, index) => {
    const current = parent.children.item(index);
    if (current !== child) parent.insertBefore(child, current);
  });
}

/**
 * Returns one of the landmarks of `index.html`.
 * @param {"header" | "view" | "notices"} id
 */
export const landmark = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
