// `Statement`. The host has no prepared statements or cursors, so each call sends the SQL and reads all rows.
import { asBytes } from '../../engine.js';
import { unsupported } from '../../errors.js';
import { checks } from '../types.js';
import { nulls } from './connection.js';
import { SQLITE_RANGE, checkType, invalidState, invalidType, nodeError, sqliteError } from './errors.js';

/** Passed to the constructor, which applications cannot call. */
export const INTERNAL = Symbol('internal');

const WRITES = ['INSERT', 'UPDATE', 'DELETE', 'REPLACE'];

export class Statement {
  #connection;
  #statement;
  #options;
  #columns;

  constructor(key, connection, statement, options) {
    if (key !== INTERNAL) throw nodeError(Error, 'ERR_ILLEGAL_CONSTRUCTOR', 'Illegal constructor');
    this.#connection = connection;
    this.#statement = statement;
    this.#options = options;
  }

  get sourceSQL() {
    return this.#check().sql;
  }

  get expandedSQL() {
    throw unsupported('sqlite.Statement.expandedSQL');
  }

  all(...parameters) {
    return this.#execute(parameters).map((row) => this.#toRow(row));
  }

  get(...parameters) {
    const [row] = this.#execute(parameters);
    return row && this.#toRow(row);
  }

  iterate(...parameters) {
    return Iterator.from(this.#execute(parameters)).map((row) => this.#toRow(row));
  }

  run(...parameters) {
    this.#execute(parameters);
    const [changes, rowid] = this.#connection.query('SELECT changes(), last_insert_rowid()').rows[0].values;
    const convert = this.#options.readBigInts ? BigInt : Number;
    return { changes: convert(changes.val), lastInsertRowid: convert(rowid.val) };
  }

  /** The host reports only the names of columns, and only with a result. */
  columns() {
    const { tokens } = this.#check();
    if (!this.#columns) {
      const isWrite = tokens.some((token, index) => WRITES.includes(token) && tokens[index + 1] !== '(');
      if (tokens[0] === 'PRAGMA' || tokens.includes('RETURNING')) {
        throw unsupported('sqlite.Statement.columns of a PRAGMA or RETURNING statement that has not run');
      }
      if (isWrite || !['SELECT', 'VALUES', 'WITH', 'EXPLAIN'].includes(tokens[0])) return [];
      // Unlike null, zero is also valid in a LIMIT clause.
      const zeros = nulls(this.#statement).fill({ tag: 'integer', val: 0n });
      this.#columns = this.#connection.execute(this.#statement, zeros).columns;
    }
    return this.#columns.map((name) => new Column(name));
  }

  close() {
    this.#check();
    this.#statement = undefined;
  }

  [Symbol.dispose]() {
    this.#statement = undefined;
  }

  stat() {
    throw unsupported('sqlite.Statement.stat');
  }

  resetStats() {
    throw unsupported('sqlite.Statement.resetStats');
  }

  setAllowBareNamedParameters(enabled) {
    this.#set('allowBareNamedParameters', enabled);
  }

  setAllowUnknownNamedParameters(enabled) {
    this.#set('allowUnknownNamedParameters', enabled);
  }

  setReadBigInts(enabled) {
    this.#set('readBigInts', enabled);
  }

  setReturnArrays(enabled) {
    this.#set('returnArrays', enabled);
  }

  #set(option, enabled) {
    this.#check();
    this.#options[option] = checkType(enabled, 'boolean', option);
  }

  #check() {
    if (!this.#statement || !this.#connection.isOpen) throw invalidState('statement has been finalized');
    return this.#statement;
  }

  #execute(parameters) {
    const statement = this.#check();
    const { columns, rows } = this.#connection.execute(statement, bind(statement, parameters, this.#options));
    this.#columns = columns;
    return rows;
  }

  #toRow({ values }) {
    const { readBigInts, returnArrays } = this.#options;
    if (returnArrays) return values.map((value) => fromValue(value, readBigInts));

    const columns = this.#columns;
    const row = { __proto__: null };
    for (let index = 0; index < values.length; index++) row[columns[index]] = fromValue(values[index], readBigInts);
    return row;
  }
}

class Column {
  constructor(name) {
    this.name = name;
  }

  static {
    for (const property of ['column', 'database', 'table', 'type']) {
      Object.defineProperty(Column.prototype, property, {
        get() {
          throw unsupported(`sqlite.Statement.columns()[].${property}`);
        },
      });
    }
  }
}

/** Returns the values for an optional object of named parameters, followed by anonymous ones. */
function bind(statement, parameters, options) {
  const names = statement.parameters;
  const values = nulls(statement);

  const [first] = parameters;
  if (typeof first === 'object' && first !== null && !isBlob(first)) {
    for (const [key, value] of Object.entries(parameters.shift())) {
      const index = findParameter(names, key, options);
      if (index >= 0) values[index] = toValue(value, index);
      else if (!options.allowUnknownNamedParameters) throw invalidState(`Unknown named parameter '${key}'`);
    }
  }

  let index = 0;
  for (const value of parameters) {
    while (names[index] && names[index][0] !== '?') index++;
    if (index === names.length) throw sqliteError(SQLITE_RANGE);
    values[index] = toValue(value, index);
    index++;
  }
  return values;
}

function findParameter(names, key, { allowBareNamedParameters }) {
  const index = names.indexOf(key);
  if (index >= 0 || !allowBareNamedParameters) return index;

  const [name, other] = names.filter((candidate) => candidate?.slice(1) === key);
  if (other) {
    throw invalidState(
      `Cannot create bare named parameter '${key}' because of conflicting names '${name}' and '${other}'.`,
    );
  }
  return names.indexOf(name);
}

const isBlob = (value) => ArrayBuffer.isView(value) || checks.isAnyArrayBuffer(value);

function toValue(value, index) {
  if (typeof value === 'string') return { tag: 'text', val: value };
  if (typeof value === 'number') return { tag: 'real', val: value };
  if (typeof value === 'boolean') return { tag: 'integer', val: BigInt(value) };
  if (value === null || value === undefined) return { tag: 'null' };
  if (isBlob(value)) return { tag: 'blob', val: asBytes(value) };
  if (typeof value !== 'bigint') throw invalidType(`Provided value cannot be bound to SQLite parameter ${index + 1}.`);
  if (BigInt.asIntN(64, value) !== value) {
    throw nodeError(TypeError, 'ERR_INVALID_ARG_VALUE', 'BigInt value is too large to bind.');
  }
  return { tag: 'integer', val: value };
}

function fromValue({ tag, val }, readBigInts) {
  if (tag !== 'integer' || readBigInts) return val ?? null;

  const number = Number(val);
  if (Number.isSafeInteger(number)) return number;
  const message = `Value is too large to be represented as a JavaScript number: ${val}`;
  throw nodeError(RangeError, 'ERR_OUT_OF_RANGE', message);
}
