// The module `coracle:sqlite`. An instance has one connection per database, and no transaction outlives a request.
import { afterRequest } from 'coracle:runtime';
import { Connection } from 'fermyon:spin/sqlite@2.0.0';
import { fromInteger, hostError, toBytes, toInteger } from './values.js';

/** Connections that stay open between requests. The newest are closed first, and reopened on their next use. */
const IDLE_CONNECTIONS_MAX = 4;

const connections = new Map();

export const openDatabase = (name = 'default') => new Database(name);

class Database {
  #name;

  constructor(name) {
    this.#name = name;
  }

  all(sql, ...parameters) {
    const { columns, rows } = this.#execute(sql, parameters);
    return rows.map(({ values }) => Object.fromEntries(values.map((value, at) => [columns[at], fromValue(value)])));
  }

  get(sql, ...parameters) {
    return this.all(sql, ...parameters)[0] ?? null;
  }

  values(sql, ...parameters) {
    return this.#execute(sql, parameters).rows.map(({ values }) => values.map(fromValue));
  }

  run(sql, ...parameters) {
    this.#execute(sql, parameters);
    return this.get('SELECT changes() AS changes, last_insert_rowid() AS lastInsertRowid');
  }

  transaction(body) {
    // After an `await`, the function's statements would run outside the transaction.
    const notSynchronous = () => new TypeError('invalid transaction: expected a synchronous function');
    if (body[Symbol.toStringTag] === 'AsyncFunction') throw notSynchronous();
    this.#execute('BEGIN IMMEDIATE', []);
    try {
      const result = body();
      if (typeof result?.then === 'function') throw notSynchronous();
      this.#execute('COMMIT', []);
      return result;
    } catch (error) {
      rollBack(this.#name);
      throw error;
    }
  }

  #execute(sql, parameters) {
    if (typeof sql !== 'string') throw new TypeError('invalid SQL: expected a string');
    try {
      if (!connections.has(this.#name)) connections.set(this.#name, { handle: Connection.open(this.#name) });
      const connection = connections.get(this.#name);
      afterRequest.add(release);
      connection.mayBeInTransaction ||= /begin|savepoint/i.test(sql);
      const result = connection.handle.execute(sql, parameters.map(toValue));
      if (sql === 'COMMIT') connection.mayBeInTransaction = false;
      return result;
    } catch (error) {
      throw hostError(`query database "${this.#name}"`, error.payload) ?? error;
    }
  }
}

function release() {
  for (const [at, [name, { mayBeInTransaction }]] of [...connections].entries()) {
    if (mayBeInTransaction && rollBack(name))
      console.warn(`rolled back an unfinished transaction on database "${name}"`);
    if (at >= IDLE_CONNECTIONS_MAX) close(name);
  }
}

/** Returns whether there was a transaction. */
function rollBack(name) {
  const connection = connections.get(name);
  connection.mayBeInTransaction = false;
  try {
    connection.handle.execute('ROLLBACK', []);
  } catch (error) {
    if (error.payload?.val?.includes('no transaction is active')) return false;
    // Closing also rolls back.
    close(name);
  }
  return true;
}

function close(name) {
  connections.get(name)?.handle[Symbol.dispose]();
  connections.delete(name);
}

function toValue(value) {
  if (value === null) return { tag: 'null' };
  if (typeof value === 'string') return { tag: 'text', val: value };
  if (typeof value === 'number' && !Number.isSafeInteger(value)) return { tag: 'real', val: value };
  if (['number', 'bigint', 'boolean'].includes(typeof value)) return { tag: 'integer', val: toInteger(value) };
  return { tag: 'blob', val: toBytes(value) };
}

const fromValue = ({ tag, val }) => (tag === 'integer' ? fromInteger(val) : (val ?? null));
