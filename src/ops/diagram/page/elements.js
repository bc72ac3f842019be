// Builds and updates elements, and formats numbers. Text only ever becomes text nodes, so no key, value or report of a
// replica can add markup.

/** Control, bidirectional and other invisible characters, except the line feed. */
const INVISIBLE = /(?!\n)[\p{C}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]/gu;
const HANDLERS = ['onclick', 'onchange', 'onpointermove', 'onpointerleave'];

const visible = (text) => text.replace(INVISIBLE, (char) => `\\u{${char.codePointAt(0).toString(16)}}`);
const number = (value) => (value == null ? '–' : value.toLocaleString('en-US'));
const plural = (count, noun) => `${number(count)} ${noun}${count === 1 ? '' : 's'}`;
const clamp = (value, low, high) => Math.max(low, Math.min(high, value));
const shorten = (text, length) => (text.length > length ? `${text.slice(0, length - 1)}…` : text);

function duration(us) {
  const [size, unit] = us < 1000 ? [1, 'µs'] : us < 1e6 ? [1000, 'ms'] : [1e6, 's'];
  const value = us / size;
  return `${number(Number(value.toFixed(value < 10 ? 1 : 0)))} ${unit}`;
}

function toNodes(children) {
  return children.flat(Infinity).filter((child) => child != null && child !== false && child !== '')
    .map((child) => (child instanceof Node ? child : document.createTextNode(visible(String(child)))));
}

/** `selector` is a tag with classes, such as `p.muted`. An object before the children has attributes and event handlers. */
function element(namespace, selector, children) {
  const [tag, ...classes] = selector.split('.');
  const node = document.createElementNS(namespace, tag);
  const { class: more, ...attributes } = children[0]?.constructor === Object ? children.shift() : {};
  if (more) classes.push(more);
  if (classes.length > 0) node.setAttribute('class', classes.join(' '));
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === 'function') node[name] = value;
    else if (value != null && value !== false) node.setAttribute(name, value === true ? '' : visible(String(value)));
  }
  for (const child of toNodes(children)) node.append(child);
  return node;
}

const h = (selector, ...children) => element('http://www.w3.org/1999/xhtml', selector, children);
const svg = (selector, ...children) => element('http://www.w3.org/2000/svg', selector, children);

/**
 * Gives `parent` these children, and keeps the nodes that it already has where it can: they hold the focus, the text
 * selection and scroll positions. Nodes match if they have the same tag and `data-key`.
 */
function patch(parent, ...children) {
  let next = parent.firstChild;
  const removeUpTo = (end) => {
    while (next !== end) {
      const stale = next;
      next = next.nextSibling;
      stale.remove();
    }
  };
  for (const wanted of toNodes(children)) {
    const match = findMatch(next, wanted);
    if (match) {
      removeUpTo(match);
      next = match.nextSibling;
      updateNode(match, wanted);
    } else {
      parent.insertBefore(wanted, next);
    }
  }
  removeUpTo(null);
}

function findMatch(first, wanted) {
  const key = wanted.dataset?.key;
  for (let node = first; node; node = node.nextSibling) {
    if (node.nodeName === wanted.nodeName && node.dataset?.key === key) return node;
    if (key === undefined) break;
  }
  return null;
}

function updateNode(node, wanted) {
  if (node instanceof Text) {
    if (node.data !== wanted.data) node.data = wanted.data;
    return;
  }
  for (const name of node.getAttributeNames()) if (!wanted.hasAttribute(name)) node.removeAttribute(name);
  for (const { name, value } of wanted.attributes) if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  for (const name of HANDLERS) node[name] = wanted[name];
  patch(node, [...wanted.childNodes]);
}

/** The page follows the system's colour scheme until this button is pressed. */
function bindThemeToggle(button) {
  const system = matchMedia('(prefers-color-scheme: dark)');
  const { dataset } = document.documentElement;
  const isDark = () => (dataset.theme ? dataset.theme === 'dark' : system.matches);
  const show = () => button.setAttribute('aria-pressed', isDark());
  const withStorage = (use) => {
    try {
      use(localStorage);
    } catch {
      // A file that is opened from disk may have no storage. The choice then lasts until it is closed.
    }
  };
  withStorage((storage) => storage.quorateTheme && (dataset.theme = storage.quorateTheme));
  button.onclick = () => {
    dataset.theme = isDark() ? 'light' : 'dark';
    withStorage((storage) => (storage.quorateTheme = dataset.theme));
    show();
  };
  system.addEventListener('change', show);
  show();
}
