// `node:sqlite`, on the databases that the host stores on a volume.
//
// Those databases are not files that the application can see. A path is accepted only if it is the one under which
// the host lists a database, so that two paths never share data and no database is mistaken for an existing file.
import { unsupported } from '../errors.js';
import { Connection } from './sqlite/connection.js';
import { SQLITE_CANTOPEN, checkType, invalidState, invalidType, nodeError, sqliteError } from './sqlite/errors.js';
import { INTERNAL, Statement } from './sqlite/statement.js';
import { splitStatements } from './sqlite/statements.js';

const STATEMENT_DEFAULTS = {
  allowBareNamedParameters: true,
  allowUnknownNamedParameters: false,
  readBigInts: false,
  returnArrays: false,
};
const DATABASE_DEFAULTS = { open: true, enableForeignKeyConstraints: true };
/** Options for which the host supports only this value. */
const FIXED_OPTIONS = {
  allowExtension: false,
  defensive: true,
  enableDoubleQuotedStringLiterals: true,
  readOnly: false,
};
const UNSUPPORTED_METHODS = [
  'aggregate',
  'applyChangeset',
  'createModule',
  'createSession',
  'createTagStore',
  'deserialize',
  'enableDefensive',
  'enableLoadExtension',
  'function',
  'loadExtension',
  'serialize',
  'setAuthorizer',
];

export default ({ require: load }) => {
  class Database {
    #name;
    #timeout;
    #options;
    #statementOptions;
    #connection;

    constructor(path, options = {}) {
      const text = pathToString(path, load);
      checkType(options, 'object', 'options');
      for (const [name, value] of Object.entries(readOptions(options, FIXED_OPTIONS))) {
        if (value !== FIXED_OPTIONS[name]) throw unsupported(`sqlite.Database with ${name}: ${value}`);
      }
      if (options.limits !== undefined) throw unsupported('sqlite.Database with limits');

      this.#timeout = options.timeout ?? 0;
      if (!Number.isInteger(this.#timeout)) throw invalidType('The "options.timeout" argument must be an integer.');
      this.#options = readOptions(options, DATABASE_DEFAULTS);
      this.#statementOptions = readOptions(options, STATEMENT_DEFAULTS);
      this.#name = databaseName(text, load);
      if (this.#options.open) this.open();
    }

    get isOpen() {
      return this.#connection !== undefined;
    }

    get isTransaction() {
      return this.#check().isTransaction;
    }

    get limits() {
      throw unsupported('sqlite.Database.limits');
    }

    open() {
      if (this.#connection) throw invalidState('database is already open');
      const connection = new Connection(this.#name, this.#timeout);
      try {
        connection.query(`PRAGMA foreign_keys = ${this.#options.enableForeignKeyConstraints}`);
      } catch (error) {
        connection.close();
        throw error;
      }
      this.#connection = connection;
    }

    close() {
      this.#check().close();
      this.#connection = undefined;
    }

    [Symbol.dispose]() {
      if (this.#connection) this.close();
    }

    location(name = 'main') {
      this.#check();
      return checkType(name, 'string', 'dbName') === 'main' ? `/data/${this.#name}.db` : null;
    }

    exec(sql) {
      const connection = this.#check();
      for (const statement of splitStatements(checkType(sql, 'string', 'sql'))) connection.execute(statement);
    }

    prepare(sql, options) {
      const connection = this.#check();
      const statement = connection.prepare(checkType(sql, 'string', 'sql'));
      if (!statement) throw nodeError(TypeError, 'ERR_INVALID_ARG_VALUE', 'The SQL query contains no statements.');
      const defaults = this.#statementOptions;
      const merged =
        options === undefined ? { ...defaults } : readOptions(checkType(options, 'object', 'options'), defaults);
      return new Statement(INTERNAL, connection, statement, merged);
    }

    #check() {
      if (!this.#connection) throw invalidState('database is not open');
      return this.#connection;
    }
  }

  for (const name of UNSUPPORTED_METHODS) {
    const value = () => {
      throw unsupported(`sqlite.Database.${name}`);
    };
    Object.defineProperty(Database.prototype, name, { value, writable: true, configurable: true });
  }

  return {
    Database,
    Statement,
    Session: function Session() {
      throw nodeError(Error, 'ERR_ILLEGAL_CONSTRUCTOR', 'Illegal constructor');
    },
    backup() {
      throw unsupported('sqlite.backup');
    },
    // Node.js's constants are all for changesets and authorizers.
    constants: {},
  };
};

function readOptions(options, defaults) {
  const values = { ...defaults };
  for (const name in defaults) {
    if (options[name] !== undefined) values[name] = checkType(options[name], 'boolean', `options.${name}`);
  }
  return values;
}

function pathToString(path, load) {
  const { isURL, fileURLToPath } = load('internal/url');
  if (isURL(path)) return fileURLToPath(path);
  if (path instanceof Uint8Array) return load('buffer').Buffer.from(path).toString();
  if (typeof path === 'string' && !path.includes('\0')) return path;
  throw invalidType('The "path" argument must be a string, Uint8Array, or URL without null bytes.');
}

function databaseName(path, load) {
  if (path === ':memory:' || path === '') throw unsupported('sqlite.Database with an in-memory database');

  const cannotOpen = (cause, hint) =>
    sqliteError(SQLITE_CANTOPEN, `failed to open database "${path}": ${cause}\nhint: ${hint}`);
  const name = /^[\w-]+$/.test(path) ? path : /^\/data\/([\w-]+)\.db$/.exec(load('path').resolve(path))?.[1];
  if (name === undefined) {
    throw cannotOpen('expected NAME or /data/NAME.db', 'open /data/default.db, and deploy with `--sqlite default`');
  }
  if (load('fs').statSync(path, { throwIfNoEntry: false })?.isFile()) {
    throw cannotOpen('node:sqlite cannot read existing files', 'import the data with migrations, and remove the file');
  }
  return name;
}
