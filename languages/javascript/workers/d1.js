// Cloudflare's D1 (https://developers.cloudflare.com/d1/worker-api/) on a `Database` of `node:sqlite`.
//
// Overlapping requests share the connection. That is safe because no transaction is open across an `await`.
import { splitStatements } from '../runtime/bindings/sqlite/statements.js';

/** How many parsed queries a database remembers, and their maximum length. Others are parsed each time. */
const QUERIES_MAX = 256;
const QUERY_LENGTH_MAX = 4096;

const TRANSACTION_KEYWORDS = ['BEGIN', 'COMMIT', 'END', 'RELEASE', 'ROLLBACK', 'SAVEPOINT'];
const COUNTERS =
  'SELECT total_changes(), last_insert_rowid(), page_count * page_size, schema_version ' +
  'FROM pragma_page_count, pragma_page_size, pragma_schema_version';

/** The names of SQLite's result codes, which D1 appends to messages. */
const RESULT_NAMES = { 1: 'ERROR', 5: 'BUSY', 13: 'FULL', 18: 'TOOBIG', 19: 'CONSTRAINT', 20: 'MISMATCH', 23: 'AUTH' };
const CONSTRAINT_NAMES = { 275: 'CHECK', 787: 'FOREIGNKEY', 1299: 'NOTNULL', 2067: 'UNIQUE', 3091: 'DATATYPE' };

export class D1Database {
  #runner;

  constructor(connection) {
    this.#runner = new Runner(connection);
  }

  prepare(sql) {
    return new D1PreparedStatement(this.#runner, sql, []);
  }

  async batch(statements) {
    return this.#runner.run(statements, { withMeta: true }).map(toResult);
  }

  /** Unlike on Cloudflare, a statement can span lines. */
  async exec(sql) {
    const start = performance.now();
    const statements = Array.from(splitStatements(sql), (statement) => this.prepare(statement.sql));
    this.#runner.run(statements, { errorPrefix: 'D1_EXEC_ERROR' });
    return { count: statements.length, duration: performance.now() - start };
  }

  /** There are no replicas, so every session sees the latest writes and needs no bookmark. */
  withSession() {
    return {
      prepare: (sql) => this.prepare(sql),
      batch: (statements) => this.batch(statements),
      getBookmark: () => null,
    };
  }

  async dump() {
    throw new Error('D1_DUMP_ERROR: dump() is not supported\nhint: run `coracle app backup create`');
  }
}

class D1PreparedStatement {
  #runner;

  constructor(runner, statement, params) {
    this.#runner = runner;
    this.statement = statement;
    this.params = params;
  }

  bind(...values) {
    return new D1PreparedStatement(this.#runner, this.statement, values.map(toParameter));
  }

  async first(column) {
    const [{ columns, rows }] = this.#runner.run([this], {});
    if (rows.length === 0) return null;

    const row = toObject(columns, rows[0]);
    if (column === undefined) return row;
    if (!Object.hasOwn(row, column)) throw d1Error('D1_COLUMN_NOTFOUND', `Column not found (${column})`);
    return row[column];
  }

  async all() {
    return toResult(this.#runner.run([this], { withMeta: true })[0]);
  }

  run() {
    return this.all();
  }

  async raw(options) {
    const [{ columns, rows }] = this.#runner.run([this], {});
    return options?.columnNames ? [columns, ...rows] : rows;
  }
}

class Runner {
  #connection;
  #counters;
  #parsed = new Map();

  constructor(connection) {
    this.#connection = connection;
    this.#counters = connection.prepare(COUNTERS, { returnArrays: true, readBigInts: true });
  }

  /** Runs prepared statements atomically, and returns `{ columns, rows, meta }` for each. */
  run(queries, { withMeta = false, errorPrefix = 'D1_ERROR' }) {
    try {
      if (queries.length === 0) throw new Error('No SQL statements detected.');
      const parsed = queries.map((query) => this.#parse(query.statement));
      const runAll = () => parsed.map((statements, index) => this.#query(statements, queries[index].params, withMeta));

      // D1 runs everything in a transaction, in which `PRAGMA foreign_keys` has no effect.
      const statements = parsed.flat();
      if (statements.length === 1 && statements[0].tokens[0] !== 'PRAGMA') return runAll();
      return transaction(this.#connection, statements.every(isSelect) ? 'DEFERRED' : 'IMMEDIATE', runAll);
    } catch (error) {
      throw d1Error(errorPrefix, describe(error));
    }
  }

  #parse(sql) {
    const known = this.#parsed.get(sql);
    if (known) return known;

    const statements = [...splitStatements(sql)];
    if (statements.length === 0) throw new Error('No SQL statements detected.');
    statements.forEach(rejectTransactionControl);

    if (this.#parsed.size === QUERIES_MAX) this.#parsed.clear();
    if (sql.length <= QUERY_LENGTH_MAX) this.#parsed.set(sql, statements);
    return statements;
  }

  /** The parameters and the result belong to the last statement. */
  #query(statements, values, withMeta) {
    const readCounters = () => this.#counters.get().map(Number);
    const before = withMeta && !statements.every(isSelect) ? readCounters() : undefined;

    const start = performance.now();
    let result;
    for (const statement of statements)
      result = this.#execute(statement, statement === statements.at(-1) ? values : []);
    if (!withMeta) return result;
    const duration = performance.now() - start;

    const [totalChanges, lastRowId, size, schemaVersion] = readCounters();
    const changes = before ? totalChanges - before[0] : 0;
    result.meta = {
      served_by: 'coracle',
      duration,
      changes,
      last_row_id: lastRowId,
      changed_db: changes > 0 || (before !== undefined && schemaVersion !== before[3]),
      size_after: size,
      rows_read: result.rows.length,
      rows_written: changes,
    };
    return result;
  }

  #execute({ sql, parameters }, values) {
    if (values.length !== parameters.length) throw new Error('Wrong number of parameter bindings for SQL query.');

    // D1 binds even named parameters by position.
    const named = {};
    const anonymous = [];
    parameters.forEach((name, index) => {
      if (name && name[0] !== '?') named[name] = values[index];
      else anonymous.push(values[index]);
    });

    const statement = this.#connection.prepare(sql, { returnArrays: true, readBigInts: true });
    const rows = statement.all(named, ...anonymous).map((row) => row.map(fromColumn));
    return { columns: statement.columns().map((column) => column.name), rows };
  }
}

export function transaction(connection, mode, body) {
  connection.exec(`BEGIN ${mode}`);
  try {
    const result = body();
    connection.exec('COMMIT');
    return result;
  } catch (error) {
    if (connection.isTransaction) connection.exec('ROLLBACK');
    throw error;
  }
}

export function rejectTransactionControl({ tokens: [keyword] }) {
  if (TRANSACTION_KEYWORDS.includes(keyword)) {
    throw new Error(`${keyword} is not supported, because each batch and migration already runs in a transaction`);
  }
}

const isSelect = ({ tokens }) => tokens[0] === 'SELECT';
const d1Error = (prefix, message) => new Error(`${prefix}: ${message}`, { cause: new Error(message) });
const toResult = ({ columns, rows, meta }) => ({
  success: true,
  meta,
  results: rows.map((row) => toObject(columns, row)),
});
const toObject = (columns, row) => Object.fromEntries(columns.map((name, index) => [name, row[index]]));

function describe({ message, errcode }) {
  const name = RESULT_NAMES[errcode & 0xff];
  if (!name) return message;
  const constraint = CONSTRAINT_NAMES[errcode];
  return `${message}: SQLITE_${name}${constraint ? ` (extended: SQLITE_CONSTRAINT_${constraint})` : ''}`;
}

function toParameter(value) {
  if (value === null || typeof value === 'string') return value;
  if (typeof value === 'number') return Number.isFinite(value) ? value : null;
  if (typeof value === 'boolean') return Number(value);
  if (value instanceof ArrayBuffer) return new Uint8Array(value.slice());

  const isByte = (item) => typeof item === 'number' && item >= 0 && item < 256;
  if (ArrayBuffer.isView(value) || (Array.isArray(value) && value.every(isByte))) return Uint8Array.from(value);
  throw d1Error('D1_TYPE_ERROR', `Type '${typeof value}' not supported for value '${value}'`);
}

function fromColumn(value) {
  if (typeof value === 'bigint') return Number(value);
  return value instanceof Uint8Array ? Array.from(value) : value;
}
