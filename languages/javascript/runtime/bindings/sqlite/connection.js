// A connection to one of the host's databases.
import { host } from '../../host.js';
import { SQLITE_BUSY, SQLITE_CANTOPEN, sqliteError, statementError } from './errors.js';
import { splitStatements } from './statements.js';

/** How long the host waits for a lock, in milliseconds. A shorter timeout has no effect. */
const HOST_TIMEOUT_MS = 5000;
/** How many prepared statements a connection remembers, and their maximum length. Others are checked each time. */
const PREPARED_MAX = 256;
const PREPARED_LENGTH_MAX = 4096;

/** Pragmas that the host does not let applications set. As in SQLite, they then return the value that is in effect. */
const FIXED_PRAGMAS = ['JOURNAL_MODE', 'SYNCHRONOUS'];
/** Pragmas that only tune performance or a write-ahead log, which these databases do not have. */
const TUNING_PRAGMAS = ['CACHE_SIZE', 'JOURNAL_SIZE_LIMIT', 'MMAP_SIZE', 'TEMP_STORE', 'WAL_AUTOCHECKPOINT'];
const NO_ROWS = { columns: [], rows: [] };
const NULL = { tag: 'null' };

export class Connection {
  #handle;
  #timeout;
  #prepared = new Map();

  constructor(name, timeout) {
    this.#timeout = timeout;
    try {
      this.#handle = host('fermyon:spin/sqlite').Connection.open(name);
    } catch (error) {
      if (!error.payload) throw error;
      const { tag, val } = error.payload;
      throw sqliteError(SQLITE_CANTOPEN, val ?? `failed to open database "${name}": ${tag.replaceAll('-', ' ')}`);
    }
  }

  get isOpen() {
    return this.#handle !== undefined;
  }

  /** The host does not report this, and an error can end a transaction. A deferred transaction takes no lock. */
  get isTransaction() {
    try {
      this.query('BEGIN');
    } catch (error) {
      if (error.message.includes('within a transaction')) return true;
      throw error;
    }
    this.query('ROLLBACK');
    return false;
  }

  close() {
    this.#handle[Symbol.dispose]();
    this.#handle = undefined;
  }

  /** Returns the first statement of `sql`, if there is one. Throws if SQLite cannot compile it. */
  prepare(sql) {
    const known = this.#prepared.get(sql);
    if (known) return known;

    const [statement] = splitStatements(sql);
    if (!statement) return undefined;
    // Compiling a pragma can already apply it.
    if (!['EXPLAIN', 'PRAGMA'].includes(statement.tokens[0])) {
      this.query(`EXPLAIN QUERY PLAN ${statement.sql}`, nulls(statement));
    }

    if (this.#prepared.size === PREPARED_MAX) this.#prepared.clear();
    if (sql.length <= PREPARED_LENGTH_MAX) this.#prepared.set(sql, statement);
    return statement;
  }

  /** Runs a statement from `splitStatements`. Parameters and results have the host's types. */
  execute(statement, values = nulls(statement)) {
    const { sql, tokens } = statement;
    if (tokens[0] !== 'PRAGMA') return this.query(sql, values);

    const [, name, operator, value] = tokens;
    if (operator === '=' || operator === '(') {
      if (FIXED_PRAGMAS.includes(name)) return this.query(`PRAGMA ${name}`);
      if (TUNING_PRAGMAS.includes(name)) return NO_ROWS;
      if (name === 'BUSY_TIMEOUT') this.#timeout = Number(value) || 0;
    }
    if (name === 'BUSY_TIMEOUT') return this.query(`SELECT ${Math.max(this.#timeout, HOST_TIMEOUT_MS)} AS timeout`);
    return this.query(sql, values);
  }

  query(sql, values = []) {
    const start = this.#timeout > HOST_TIMEOUT_MS ? Date.now() : undefined;
    for (let waits = 1; ; waits++) {
      try {
        return this.#handle.execute(sql, values);
      } catch (cause) {
        if (!cause.payload) throw cause;
        const error = statementError(cause.payload, sql);
        if (error.errcode !== SQLITE_BUSY || start === undefined) throw error;

        // The host fails without waiting if waiting would deadlock.
        const elapsed = Date.now() - start;
        if (elapsed < waits * HOST_TIMEOUT_MS || elapsed >= this.#timeout) throw error;
      }
    }
  }
}

/** The values of a statement's parameters before any is bound. */
export const nulls = (statement) => new Array(statement.parameters.length).fill(NULL);
