// The text of a znode: JSON and line endings.

/** Indentation grows quadratically with the depth, so deeper JSON is shown as it is stored. */
const MAX_INDENTED_DEPTH = 32;

/**
 * Returns whether the text starts like a JSON array or object.
 * @param {string} text
 */
export const looksLikeJson = (text) => /^\s*[[{]/.test(text);

/**
 * Returns why the text is not valid JSON, or `null` if it is.
 * @param {string} text
 */
export function jsonError(text) {
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return /** @type {SyntaxError} */ (error).message;
  }
}

/**
 * Returns whether the text is a JSON array or object.
 * @param {string} text
 */
export const isJson = (text) => looksLikeJson(text) && jsonError(text) === null;

/**
 * Pretty-prints valid JSON without re-serializing it, because large numbers would lose precision.
 * @param {string} text
 */
export function indented(text) {
  const tokens = text.match(/"(?:[^"\\]|\\.)*"|[[\]{},:]|[^\s[\]{},:"]+/g) || [];
  let [out, depth, previous] = ['', 0, ''];
  for (const token of tokens) {
    const opened = previous === '{' || previous === '[';
    const closes = token === '}' || token === ']';
    if (closes) depth -= 1;
    if (opened !== closes || previous === ',') out += `\n${'  '.repeat(depth)}`;
    out += token === ':' ? ': ' : token;
    if (token === '{' || token === '[') depth += 1;
    if (depth > MAX_INDENTED_DEPTH) return text;
    previous = token;
  }
  return out;
}

/** @param {string} text */
const lineBreaks = (text) => text.split('\n').length - 1;

/**
 * The content of a text area. Browsers turn every line ending in it into LF, so this class keeps
 * the stored ending of each line. A new line gets the ending of the first stored line.
 */
export class Draft {
  /** @param {string} stored */
  constructor(stored) {
    this.stored = stored;
    /** @type {string[]} */
    this.endings = stored.match(/\r\n?|\n/g) ?? [];
    this.newEnding = this.endings[0] ?? '\n';
    this.initial = this.value = stored.replace(/\r\n?/g, '\n');
  }

  /**
   * Records one contiguous change.
   * @param {string} value the new content of the text area
   * @param {number} caret the position after the change; it tells which of several equal lines changed
   */
  update(value, caret) {
    const old = this.value;
    const shorter = Math.min(old.length, value.length);
    let [head, tail] = [0, 0];
    while (tail < Math.min(shorter, value.length - caret) && old.at(-1 - tail) === value.at(-1 - tail)) tail += 1;
    while (head < shorter - tail && old[head] === value[head]) head += 1;
    const first = lineBreaks(old.slice(0, head));
    const [removed, added] = [old, value].map((text) => lineBreaks(text.slice(head, text.length - tail)));
    this.endings = this.endings.slice(0, first)
      .concat(Array(added).fill(this.newEnding), this.endings.slice(first + removed));
    this.value = value;
  }

  get isChanged() {
    return this.value !== this.initial;
  }

  /** The text to store. */
  get text() {
    if (!this.isChanged) return this.stored;
    let previous = '';
    return this.value.split('\n').map((line, at) => {
      const ending = this.endings[at] ?? '';
      // CR, an empty line and LF would be read as one line ending.
      previous = previous === '\r' && !line && ending === '\n' ? '\r' : ending;
      return line + previous;
    }).join('');
  }
}
