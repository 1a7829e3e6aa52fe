// The errors of `node:sqlite`, with the codes and messages that they have in Node.js.

const RESULT_TEXTS = {
  1: 'SQL logic error',
  5: 'database is locked',
  7: 'out of memory',
  11: 'database disk image is malformed',
  13: 'database or disk is full',
  14: 'unable to open database file',
  18: 'string or blob too big',
  19: 'constraint failed',
  20: 'datatype mismatch',
  23: 'authorization denied',
  25: 'column index out of range',
};

export const SQLITE_BUSY = 5;
export const SQLITE_CANTOPEN = 14;
export const SQLITE_RANGE = 25;
const SQLITE_AUTH = 23;

/** The host reports only SQLite's message, so its extended result code is derived from how the message starts. */
const RESULT_CODES = [
  ...[5, 7, 11, 13, 18, 20].map((code) => [RESULT_TEXTS[code], code]),
  ['not authorized', SQLITE_AUTH],
  ['authorization denied', SQLITE_AUTH],
  ['CHECK constraint failed', 275],
  ['FOREIGN KEY constraint failed', 787],
  ['NOT NULL constraint failed', 1299],
  ['UNIQUE constraint failed', 2067],
  ['cannot store ', 3091],
];

export const nodeError = (Type, code, message) => Object.assign(new Type(message), { code });
export const invalidState = (message) => nodeError(Error, 'ERR_INVALID_STATE', message);
export const invalidType = (message) => nodeError(TypeError, 'ERR_INVALID_ARG_TYPE', message);

export function checkType(value, type, name) {
  if (typeof value === type && value !== null) return value;
  throw invalidType(`The "${name}" argument must be ${type === 'object' ? 'an' : 'a'} ${type}.`);
}

export function sqliteError(errcode, message) {
  const errstr = RESULT_TEXTS[errcode & 0xff];
  return Object.assign(nodeError(Error, 'ERR_SQLITE_ERROR', message ?? errstr), { errcode, errstr });
}

/** Converts the host's error for a statement. */
export function statementError({ tag, val }, sql) {
  const text = val ?? (tag === 'database-full' ? RESULT_TEXTS[13] : tag.replaceAll('-', ' '));
  // The host appends the statement to errors that have a position.
  const [message] = text.split(` in ${sql} at offset `);
  const code = RESULT_CODES.find(([start]) => message.startsWith(start))?.[1] ?? 1;
  return sqliteError(code, code === SQLITE_AUTH ? `${message}: ${sql.slice(0, 80)}` : message);
}
