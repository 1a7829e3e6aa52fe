// `RegExp.$1` and the other static properties that describe the last match, which the engine lacks.
//
// Recording every match takes time, so it starts only when a source refers to one of them.

const REFERENCE = /^RegExp\.(\$[1-9_]|input|lastMatch|lastParen|leftContext|rightContext)/;

let last;

export function supportLegacyRegExp(source) {
  for (let index = -1; !last && (index = source.indexOf('RegExp.', index + 1)) >= 0;) {
    if (REFERENCE.test(source.slice(index, index + 'RegExp.rightContext'.length))) install();
  }
}

function install() {
  const { exec } = RegExp.prototype;
  last = { captures: [''], index: 0, input: '' };
  Object.assign(RegExp.prototype, {
    exec(text) {
      const match = exec.call(this, text);
      if (match) last = { captures: match.slice(), index: match.index, input: match.input };
      return match;
    },
  });

  const getters = {
    $_: () => last.input,
    input: () => last.input,
    lastMatch: () => last.captures[0],
    lastParen: () => last.captures.slice(1).at(-1) ?? '',
    leftContext: () => last.input.slice(0, last.index),
    rightContext: () => last.input.slice(last.index + last.captures[0].length),
  };
  for (let group = 1; group <= 9; group++) getters[`$${group}`] = () => last.captures[group] ?? '';
  for (const [name, get] of Object.entries(getters)) Object.defineProperty(RegExp, name, { get, configurable: true });
}
