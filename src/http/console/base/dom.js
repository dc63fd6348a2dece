// Views describe elements with `h`, and `redraw` makes the document match. Elements change in place, so focus,
// selection and typed text survive. A string only ever becomes a text node or the value of an attribute.

/** Describes an element: `h("a.quiet", { href }, "text")`. A `key` identifies it among its siblings. */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const hasProps = children[0]?.constructor === Object && !children[0].tag;
  const { key, ...props } = hasProps ? children.shift() : {};
  props.class = [...classes, props.class].filter(Boolean).join(" ") || null;
  return { tag, key, props, children };
}

/** The id and the props with which each node was last drawn. */
const drawn = new WeakMap();

function create(parent, { tag }) {
  if (!tag) return document.createTextNode("");
  return document.createElementNS(tag === "svg" ? "http://www.w3.org/2000/svg" : parent.namespaceURI, tag);
}

function update(element, { props, children }) {
  const before = drawn.get(element)?.props ?? {};
  for (const name in { ...before, ...props }) {
    const value = props[name];
    if (value === before[name]) continue;
    if (name.startsWith("on")) element[name] = value;
    else if (value == null || value === false) element.removeAttribute(name);
    else element.setAttribute(name, value === true ? "" : value);
    // The attribute is only the default of a field that was typed into.
    if (name === "value" && element !== document.activeElement) element.value = value ?? "";
  }
  patch(element, children);
}

function patch(parent, children) {
  const old = new Map([...parent.childNodes].map((node) => [drawn.get(node)?.id ?? node, node]));
  const nodes = children.flat(Infinity).flatMap((child, index) => {
    if (child == null || child === false) return [];
    if (child instanceof Node) {
      old.delete(child);
      return [child];
    }
    const id = child.key === undefined ? `${child.tag}@${index}` : `${child.tag}=${child.key}`;
    const node = old.get(id) ?? create(parent, child);
    old.delete(id);
    if (child.tag) update(node, child);
    else if (node.data !== String(child)) node.data = child;
    drawn.set(node, { id, props: child.props });
    return [node];
  });
  for (const node of old.values()) node.remove();
  let next = parent.firstChild;
  for (const node of nodes) {
    // A node that is moved loses the focus, so the others move around it.
    if (node === next || node.contains(document.activeElement)) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

let root;

export function mount(view) {
  root = view;
  redraw();
}

export function redraw() {
  patch(document.body, [root()]);
}
