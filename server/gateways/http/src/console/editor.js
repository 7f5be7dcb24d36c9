/** The editor of a value. Its bytes are the truth, and the field shows them as text, hex or base64. */

/** @import { Editor, EditorHost, Mode, Sibling } from './types.js' */

import { Problem, base64Of, bytesOf, fromBase64, fromHex, hexOf, isSameBytes, textOf } from './api.js';
import { action, bytes, el, entry, prose } from './charts.js';
import { expiryText, parseExpiry } from './expiry.js';
import { dialog } from './forms.js';
import { note } from './views.js';

const MODES = /** @type {const} */ ([
  ['text', 'Text'],
  ['hex', 'Hex'],
  ['base64', 'Base64'],
]);

/** Numbers the contents that the page puts into the field. Each gets a new element, which drops what was typed. */
let turns = 0;

/**
 * @param {Sibling} [sibling] The value to start from.
 * @returns {Editor}
 */
export function newEditor(sibling) {
  const base = { value: sibling?.bytes ?? new Uint8Array(), expiry: expiryText(sibling?.expires ?? null) };
  return { ...contents(base.value), expiry: base.expiry, base, needsValue: false, isBusy: false, problem: '' };
}

/** @param {Editor} editor */
const isValueChanged = ({ isValid, value, base }) => !isValid || !isSameBytes(value, base.value);

/** @param {Editor} editor */
const isExpiryChanged = ({ expiry, base }) => expiry.trim() !== base.expiry;

/** @param {Editor | null} editor */
export const hasChanges = (editor) => editor !== null && (isValueChanged(editor) || isExpiryChanged(editor));

/**
 * The editor after its key was read again. What the user has changed stays, and the rest follows the key's value.
 * @param {Editor} editor
 * @param {Sibling[]} siblings
 * @returns {Editor | null} Null if nothing is left to edit.
 */
export function reloaded(editor, siblings) {
  const isSource = (/** @type {Sibling} */ one) => isSameBytes(one.bytes, editor.base.value);
  const source = siblings.length > 1 ? siblings.find(isSource) : siblings.find((one) => !one.type);
  if (!source && !hasChanges(editor)) {
    return null;
  }
  const base = {
    value: source?.bytes ?? new Uint8Array(),
    expiry: expiryText(lastExpiry(source ? [source] : siblings)),
  };
  if (!isValueChanged(editor)) {
    editor.needsValue = !source && (editor.needsValue || siblings.length > 0 || editor.value.length > 0);
    Object.assign(editor, !isSameBytes(editor.value, base.value) && contents(base.value));
  }
  if (!isExpiryChanged(editor) && editor.expiry !== base.expiry) {
    turns += 1;
    Object.assign(editor, { expiry: base.expiry, turn: turns });
  }
  return Object.assign(editor, { base, problem: '' });
}

/**
 * When the last of these values expires, or null if one never does.
 * @param {Sibling[]} siblings
 */
function lastExpiry(siblings) {
  const times = siblings.map((one) => one.expires);
  return times.includes(null) ? null : (times.sort().at(-1) ?? null);
}

/**
 * Calls `proceed` at once if nothing would be lost, and otherwise if the user agrees.
 * @param {Editor | null} editor
 * @param {() => void} proceed
 * @param {boolean} [wouldLose] For an action that replaces only a part of the editor.
 */
export function confirmDiscard(editor, proceed, wouldLose = hasChanges(editor)) {
  if (!wouldLose) {
    proceed();
    return;
  }
  const content = el('p', {}, 'The editor has unsaved changes.');
  dialog({ title: 'Discard your edits?', content, confirm: 'Discard', kind: 'danger' }, async () => proceed());
}

/**
 * @param {Mode} chosen
 * @param {(mode: Mode) => boolean} isPossible
 * @param {(mode: Mode) => void} choose
 */
export function modeButtons(chosen, isPossible, choose) {
  const buttons = MODES.map(([mode, title]) =>
    action('.small', () => choose(mode), title, {
      'aria-pressed': String(mode === chosen),
      disabled: !isPossible(mode),
    }),
  );
  return el('div.modes', { role: 'group', 'aria-label': 'Show as' }, buttons);
}

/**
 * @param {Editor} editor
 * @param {number} total The number of values that saving replaces.
 * @param {EditorHost} host
 */
export function drawEditor(editor, total, host) {
  /** @param {Partial<Editor>} changed */
  const update = (changed) => {
    Object.assign(editor, changed);
    host.draw();
  };
  /** @param {{ target: HTMLTextAreaElement }} event */
  const oninput = ({ target: { value: text } }) => {
    const value = parse(editor, text);
    update({ text, value: value ?? editor.value, isValid: value !== null, needsValue: false });
  };
  /** @param {{ target: HTMLInputElement }} event */
  const onexpiry = ({ target }) => update({ expiry: target.value });
  /** @param {{ target: HTMLInputElement }} event */
  const onfile = async ({ target }) => {
    const file = target.files?.[0];
    if (file) {
      const value = new Uint8Array(await file.arrayBuffer());
      // Otherwise, choosing the same file after Cancel would not be a change.
      target.value = '';
      confirmDiscard(editor, () => update({ ...contents(value), needsValue: false }), isValueChanged(editor));
    }
  };
  const canStore = () => editor.isValid && !editor.needsValue && !editor.isBusy;
  /** @param {SubmitEvent} event */
  const onsubmit = async (event) => {
    event.preventDefault();
    if (!canStore()) {
      return;
    }
    update({ isBusy: true, problem: '' });
    try {
      await host.save(editor.value, parseExpiry(editor.expiry));
    } catch (problem) {
      update({ isBusy: false, problem: problem instanceof Problem ? problem.sentence : String(problem) });
    }
  };
  const title = ['Value', 'New value'][total] ?? 'Merged value';
  const modes = modeButtons(
    editor.mode,
    (mode) => editor.isValid && (mode !== 'text' || editable(editor.value) !== null),
    (mode) => update(contents(editor.value, mode)),
  );
  const field = { id: 'value', 'data-key': editor.turn, 'aria-label': title, rows: 8, spellcheck: 'false' };
  // The field that is on the page has its text already, which may be large.
  const isOpen = document.getElementById('value')?.dataset.key === String(editor.turn);
  const expiry = { name: 'ttl', value: editor.expiry, placeholder: '12h', readonly: editor.isBusy, oninput: onexpiry };
  const submit = { type: 'submit', disabled: !canStore() };
  return el(
    'form.card.editor',
    { onsubmit, 'aria-label': title },
    el('header', {}, el('h3', {}, title, el('small', {}, bytes(editor.value.length))), modes),
    el('textarea', { ...field, readonly: editor.isBusy, oninput }, isOpen ? '' : editor.text),
    !editor.isValid && note('danger', `This is not valid ${editor.mode}.`),
    editor.needsValue && note('warning', 'The key no longer has the value that you were editing. Enter a value.'),
    editor.problem && note('danger', prose(editor.problem)),
    el(
      'div.fields',
      { 'data-key': `fields ${editor.turn}` },
      el('label.field', {}, 'Or upload a file', el('input', { type: 'file', onchange: onfile })),
      el('label.field', {}, 'TTL or expiry time (empty for no expiry)', entry(expiry)),
    ),
    el(
      'footer',
      { 'data-key': 'buttons' },
      total > 0 && action('', () => confirmDiscard(editor, host.close), 'Cancel'),
      el('button.primary', submit, total > 1 ? `Replace ${total} siblings` : 'Store'),
    ),
  );
}

/**
 * How the field shows these bytes.
 * @param {Uint8Array} value
 * @param {Mode} [wanted]
 */
function contents(value, wanted) {
  const lines = editable(value);
  /** @type {Mode} */
  const mode = wanted ?? (lines ? 'text' : 'hex');
  const text = mode === 'text' ? (lines?.text ?? '') : { hex: hexOf, base64: base64Of }[mode](value);
  turns += 1;
  return { value, mode, text, lineEnd: lines?.end ?? '\n', isValid: true, turn: turns };
}

/**
 * The bytes of what was typed, or null if it is not valid in the editor's mode.
 * @param {Editor} editor
 * @param {string} text
 * @returns {Uint8Array | null}
 */
const parse = ({ mode, lineEnd }, text) =>
  mode === 'text' ? bytesOf(text.replaceAll('\n', lineEnd)) : { hex: fromHex, base64: fromBase64 }[mode](text);

/**
 * The text and its line ends, if a field gives exactly these bytes back: fields know only one kind of line end.
 * @param {Uint8Array} value
 */
function editable(value) {
  const text = textOf(value);
  if (text === null || /\r(?!\n)/.test(text) || (text.includes('\r') && /(^|[^\r])\n/.test(text))) {
    return null;
  }
  return { text: text.replaceAll('\r\n', '\n'), end: text.includes('\r') ? '\r\n' : '\n' };
}
