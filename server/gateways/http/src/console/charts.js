/**
 * How data becomes visible: elements, numbers with their units, and drawings. Whatever users have stored or named only ever becomes the
 * content of text nodes and the value of attributes.
 */

// Elements.

const SVG = 'http://www.w3.org/2000/svg';

function build(node, classes, properties, children) {
  if (classes.length > 0) {
    node.setAttribute('class', classes.join(' '));
  }
  for (const [name, value] of Object.entries(properties)) {
    if (name.startsWith('on')) {
      node[name] = value;
    } else if (name === 'style') {
      // The page's policy allows styles from scripts, not from attributes.
      Object.entries(value).forEach(([property, setting]) => node.style.setProperty(property, setting));
    } else if (value !== undefined && value !== null && value !== false) {
      node.setAttribute(name, value === true ? '' : value);
    }
  }
  node.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false));
  return node;
}

/** `el('td.number', { title }, 'text', other)`; what is null or false is left out. */
export function el(what, properties = {}, ...children) {
  const [name, ...classes] = what.split('.');
  return build(document.createElement(name), classes, properties, children);
}

function svg(what, properties = {}, ...children) {
  const [name, ...classes] = what.split('.');
  return build(document.createElementNS(SVG, name), classes, properties, children);
}

/** A button that does something on this page; one that sends a form is written out. */
export const action = (what, onclick, text, more = {}) => el(`button${what}`, { type: 'button', onclick, ...more }, text);

/** A field for names and other things that are no prose. */
export const entry = (properties) => el('input', { autocomplete: 'off', spellcheck: 'false', ...properties });

export const facts = (what, pairs) =>
  el(what, {}, pairs.map(([name, value]) => el('div', {}, el('dt', {}, name), el('dd', {}, value))));

const HANDLERS = ['onclick', 'onchange', 'oninput', 'onsubmit', 'onpointermove', 'onpointerleave'];

/** What people have typed, chosen or unfolded stays theirs. */
const isOwnedByUser = (node, attribute) => attribute === 'open' && node.nodeName === 'DETAILS';

/** Elements with the same `data-key` are the same thing, wherever they are among their siblings. */
const isSame = (old, fresh) => old.nodeName === fresh.nodeName && old.dataset?.key === fresh.dataset?.key;

/**
 * Makes an element of the page equal to a new one and changes only what differs, so that focus, selection, scroll positions and what is
 * typed survive every refresh.
 */
export function patch(old, fresh) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) {
      old.data = fresh.data;
    }
    return;
  }
  for (const { name } of [...old.attributes]) {
    if (!fresh.hasAttribute(name) && !isOwnedByUser(old, name)) {
      old.removeAttribute(name);
    }
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) === value) {
      continue;
    }
    if (name === 'style') {
      old.style.cssText = fresh.style.cssText;
    } else {
      old.setAttribute(name, value);
    }
  }
  HANDLERS.forEach((handler) => {
    old[handler] = fresh[handler];
  });
  if (old.nodeName !== 'TEXTAREA') {
    patchChildren(old, fresh);
  }
}

function patchChildren(old, fresh) {
  let at = old.firstChild;
  for (const child of [...fresh.childNodes]) {
    const key = child.dataset?.key;
    const isMoved = key !== undefined && at?.dataset?.key !== key;
    const known = isMoved ? [...old.children].find((other) => other.dataset.key === key) : at;
    if (known && isSame(known, child)) {
      if (known !== at) {
        old.insertBefore(known, at);
      }
      patch(known, child);
      at = known.nextSibling;
    } else {
      old.insertBefore(child, at);
    }
  }
  while (at) {
    const next = at.nextSibling;
    at.remove();
    at = next;
  }
}

/** A sentence of the node, in which backquotes enclose what is code. */
export const prose = (text) => text.split('`').map((piece, at) => (at % 2 ? el('code', {}, piece) : piece));

// Numbers with their units.

const grouped = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });

export const count = (number) => grouped.format(number);

/** `1 node`, `2,000 nodes`. */
export const several = (number, one, many = `${one}s`) => `${count(number)} ${number === 1 ? one : many}`;

/** Three digits tell enough of a measured number. */
const short = (number) => (number >= 100 ? count(number) : String(Number(number.toPrecision(number < 1 ? 2 : 3))));

export function bytes(number) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
  const at = number < 1 ? 0 : Math.min(Math.floor(Math.log2(number) / 10), units.length - 1);
  return `${at === 0 ? count(number) : (number / 1024 ** at).toFixed(1)} ${units[at]}`;
}

export function perSecond(number) {
  if (number >= 10_000) {
    return `${short(number / 1_000)}k/s`;
  }
  return number > 0 && number < 0.05 ? '<0.1/s' : `${short(Math.round(number * 10) / 10)}/s`;
}

/** How long an operation took. */
export function latency(seconds) {
  const [number, unit] = seconds < 0.001 ? [seconds * 1e6, 'µs'] : seconds < 1 ? [seconds * 1e3, 'ms'] : [seconds, 's'];
  return `${short(number)} ${unit}`;
}

/** The two largest units: `3 d 4 h`. */
export function duration(seconds) {
  const units = [[86_400, 'd'], [3_600, 'h'], [60, 'min'], [1, 's']];
  const at = Math.max(0, units.findIndex(([unit]) => seconds >= unit));
  if (seconds < 1) {
    return '0 s';
  }
  const [[large, name], small] = [units[at], units[at + 1]];
  const rest = small ? Math.floor((seconds % large) / small[0]) : 0;
  return `${Math.floor(seconds / large)} ${name}${rest > 0 ? ` ${rest} ${small[1]}` : ''}`;
}

export const percent = (ratio) => `${(ratio * 100).toFixed(1)} %`;

export const clockTime = (milliseconds) => new Date(milliseconds).toLocaleTimeString('en-GB');

export const dateTime = (milliseconds) =>
  new Date(milliseconds).toLocaleString('en-GB', { dateStyle: 'medium', timeStyle: 'medium' });

/** A part of a whole, for a look; the number stands beside it. */
export function bar(ratio, kind = '') {
  const width = `${Math.min(100, Math.max(0, ratio * 100)).toFixed(2)}%`;
  return el(`span.bar${kind && `.${kind}`}`, { 'aria-hidden': 'true' }, el('span', { style: { width } }));
}

// Icons, of which each state has its own: colours alone don't reach everybody.

const ICONS = {
  ok: 'M5 12.5l4.5 4.5L19 7.5',
  warning: 'M12 4L21 20H3ZM12 10v4.5M12 17.2v.3',
  danger: 'M6.5 6.5l11 11M17.5 6.5l-11 11',
  pending: 'M12 7v5l3.5 2M12 3.5a8.5 8.5 0 1 0 .01 0',
  moving: 'M4 9h14l-4-4M20 15H6l4 4',
};

export const icon = (name) =>
  svg('svg.icon', { viewBox: '0 0 24 24', 'aria-hidden': 'true' }, svg('path', { d: ICONS[name] }));

// The ring.

/** More names than this would cover each other. */
const NAMES_MAX = 16;

const CENTRE = { x: 220, y: 186 };

const pointAt = (turn, radius) => {
  const angle = (turn - 0.25) * 2 * Math.PI;
  return [CENTRE.x + radius * Math.cos(angle), CENTRE.y + radius * Math.sin(angle)].map((number) => number.toFixed(2));
};

/** An arc from one part of a turn to another; a whole turn would have no length. */
function arc(from, to, radius) {
  const end = Math.min(to, from + 0.9999);
  return `M${pointAt(from, radius)}A${radius} ${radius} 0 ${end - from > 0.5 ? 1 : 0} 1 ${pointAt(end, radius)}`;
}

/** On which side of a point of the ring its text stands. */
function anchor(turn) {
  const side = Math.sin(turn * 2 * Math.PI);
  return Math.abs(side) < 0.3 ? 'middle' : side > 0 ? 'start' : 'end';
}

/**
 * The shares of all nodes, those of a zone side by side. Stripes are what a node still receives. `nodes` have a name, a zone with its
 * number, a share, the part that is incoming, and a word if they don't serve.
 */
export function ringDrawing(nodes, centre) {
  const shown = nodes.filter((node) => node.share > 0);
  const gap = shown.length > 1 ? Math.min(0.004, 0.2 / shown.length) : 0;
  const zones = [];
  let turn = 0;
  const arcs = shown.map((node) => {
    const [from, to] = [turn + gap / 2, turn + node.share - gap / 2];
    turn += node.share;
    const zone = zones.at(-1);
    if (zone?.name === node.zone) {
      zone.to = to;
    } else {
      zones.push({ name: node.zone, number: node.zoneNumber, from, to });
    }
    const middle = (from + to) / 2;
    const [x, y] = pointAt(middle, 156).map(Number);
    // Two lines: above the ring they end at the point, below it they begin there.
    const label = { x, y: y + 1 - 9 * Math.cos(middle * 2 * Math.PI), 'text-anchor': anchor(middle) };
    return svg(
      `g.zone-${node.zoneNumber % 8}${node.fault ? '.faulty' : ''}`,
      {},
      svg('title', {}, `${node.name}, zone ${node.zone}: ${percent(node.share)}${node.fault ? `, ${node.fault}` : ''}`),
      svg('path.share', { d: arc(from, to, 118) }),
      node.incoming > 0 && svg('path.incoming', { d: arc(to - (to - from) * Math.min(1, node.incoming), to, 118) }),
      shown.length <= NAMES_MAX && [
        svg('text.name', label, node.name.length > 12 ? `${node.name.slice(0, 11)}…` : node.name),
        svg('text.detail', { ...label, y: label.y + 15 }, node.fault || percent(node.share)),
      ],
    );
  });
  const bands = zones.map((zone) =>
    svg(`path.zone.zone-${zone.number % 8}`, { d: arc(zone.from, Math.max(zone.to, zone.from + 0.001), 140) }, svg('title', {}, zone.name)),
  );
  const [main, detail, more] = centre;
  const centred = { x: CENTRE.x, 'text-anchor': 'middle' };
  const says = `Ring with ${several(shown.length, 'node')} in ${several(zones.length, 'zone')}`;
  return svg('svg.ring', { viewBox: '0 6 440 368', role: 'img', 'aria-label': says }, bands, arcs,
    svg('text.main', { ...centred, y: CENTRE.y - 4 }, main),
    svg('text.detail', { ...centred, y: CENTRE.y + 18 }, detail),
    svg('text.detail', { ...centred, y: CENTRE.y + 36 }, more));
}

// Lines over time.

/** The next round number: a scale should not have lines at 3.7. */
function roundUp(number) {
  const power = 10 ** Math.floor(Math.log10(number));
  return power * [1, 2, 4, 5, 10].find((step) => step * power >= number * 0.9999);
}

/** A line through all points that have a value, in a field of 100 by 100 that is stretched to its place. */
function line(points, read, [from, to], most) {
  let isDrawing = false;
  return points.map((point) => {
    const value = read(point);
    if (value === null || value === undefined) {
      isDrawing = false;
      return '';
    }
    const x = (((point.at_ms - from) / (to - from)) * 100).toFixed(2);
    const y = (100 - (value / most) * 100).toFixed(2);
    // A single point is a line without length, which its round ends make visible.
    const step = isDrawing ? `L${x} ${y}` : `M${x} ${y}h0`;
    isDrawing = true;
    return step;
  }).join('');
}

const highest = (points, lines) => Math.max(0, ...points.flatMap((point) => lines.map(({ read }) => read(point) ?? 0)));

/**
 * Lines of the last minutes. Each of `lines` has a label and reads its value from a point; `format` writes a value with its unit. `cursor`
 * is the time under the pointer, which `onpoint` is told.
 */
export function lineChart({ title, says, points, lines, format, least, cursor, onpoint, times, shadedUntil }) {
  const span = times[1] - times[0];
  const seen = points.filter((point) => point.at_ms >= times[0]);
  const most = roundUp(Math.max(highest(seen, lines), least));
  const distance = (point) => Math.abs(point.at_ms - cursor);
  const pointed = cursor === null ? null : seen.reduce((best, point) => (distance(point) < distance(best) ? point : best), seen[0]);
  const shown = pointed ?? seen.at(-1);
  const place = ({ at_ms: time }) => `${((time - times[0]) / span) * 100}%`;
  const point = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    onpoint(times[0] + ((event.clientX - box.left) / box.width) * span);
  };
  const legend = lines.map(({ label, read }, number) => {
    const value = shown && read(shown);
    const text = typeof value === 'number' ? format(value) : '–';
    return el(`span.line-${number}`, {}, el('i', { 'aria-hidden': 'true' }), `${label} `, el('b', {}, text));
  });
  const steps = [1, 0.5, 0];
  return el('figure.chart', {},
    el('figcaption', {}, el('h3', {}, title), el('p', {}, says), el('div.legend', {}, legend)),
    el('div.plot', { onpointermove: point, onpointerleave: () => onpoint(null) },
      svg('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
        svg('rect.partial', { width: Math.max(0, ((shadedUntil - times[0]) / span) * 100), height: 100 }),
        steps.map((step) => svg('path.grid', { d: `M0 ${100 - step * 100}H100` })),
        lines.map(({ read }, number) => svg(`path.line-${number}`, { d: line(seen, read, times, most) }))),
      steps.map((step) => el('span.y', { style: { top: `${100 - step * 100}%` } }, step === 0 ? '0' : format(most * step))),
      pointed && el('span.cursor', { style: { left: place(pointed) } })),
    el('div.x', { 'aria-hidden': 'true' },
      el('span', {}, clockTime(times[0])), el('span', {}, pointed ? clockTime(pointed.at_ms) : ''), el('span', {}, clockTime(times[1]))));
}

/** The same without axes, beside the number that it explains. */
export function sparkline(points, read, times) {
  const most = Math.max(highest(points, [{ read }]), Number.MIN_VALUE);
  return svg('svg.sparkline', { viewBox: '0 0 100 100', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
    svg('path.line-0', { d: line(points, read, times, most) }));
}
