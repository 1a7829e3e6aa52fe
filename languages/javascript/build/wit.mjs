// Converts WIT, as wasm-tools prints it, to the tables from which runtime/host.js creates bindings.
//
// A type is the name of a primitive, a reference such as `wasi:io/poll#pollable`, or an object with a `kind`. The keys
// of interfaces and references have no version.

const PRIMITIVES = /^(bool|char|string|[su](8|16|32|64)|f32|f64)$/;

/** Returns the `interfaces` that the world in `text` imports, and their `types`. Its dependencies are nested packages. */
export function parseWit(text) {
  const tables = { interfaces: {}, types: {} };
  const imported = new Set(Array.from(text.matchAll(/^ {2}import (.*);$/gm), ([, name]) => name));
  const code = text.replace(/\/\/.*|^\s*@.*/gm, '');
  for (const [, name, version = '', body] of code.matchAll(/^package ([\w:-]+)(@\S+)? \{$(.*?)^\}/gms)) {
    for (const [, member, items] of body.matchAll(/^ {2}interface %?(\S+) \{$(.*?)^ {2}\}/gms)) {
      const key = `${name}/${member}`;
      if (!imported.delete(key + version) || key in tables.interfaces) continue;
      tables.interfaces[key] = { module: key + version, ...new Parser(items, name, key, tables.types).parse() };
    }
  }
  if (imported.size > 0) throw new Error(`invalid WIT import ${[...imported][0]}: expected an interface of a package`);
  return tables;
}

/** Parses the items of one interface. */
class Parser {
  functions = [];
  resources = [];

  constructor(text, packageName, key, types) {
    this.tokens = text.replaceAll('%', '').match(/[\w-]+:[\w-]+\/[\w-]+(@[\w.+-]*\w)?|->|[\w-]+|\S/g) ?? [];
    Object.assign(this, { packageName, key, types });
  }

  parse() {
    while (this.tokens.length > 0) this.item();
    return { functions: this.functions, resources: this.resources };
  }

  item() {
    const word = this.next();
    if (this.accept(':')) return this.function(word, {});
    if (word === 'use') return this.use();

    const name = this.next();
    const reference = `${this.key}#${name}`;
    if (word === 'resource') return this.resource(name, reference);
    this.next();
    if (word === 'type') {
      this.types[reference] = this.type();
      this.next();
    } else {
      this.types[reference] = { kind: word, members: this.list('}', () => this.member()) };
    }
  }

  use() {
    const path = this.next().replace(/@.*/, '');
    const source = path.includes(':') ? path : `${this.packageName}/${path}`;
    this.tokens.splice(0, 2);
    this.list('}', () => {
      const name = this.next();
      this.types[`${this.key}#${this.accept('as') ? this.next() : name}`] = `${source}#${name}`;
    });
    this.next();
  }

  resource(resource, reference) {
    this.types[reference] = { kind: 'own', reference };
    this.resources.push(resource);
    if (this.next() === ';') return;

    while (!this.accept('}')) {
      const name = this.next();
      if (!this.accept(':')) {
        this.function(name, { resource, role: 'constructor', result: reference });
      } else if (this.accept('static')) {
        this.function(name, { resource, role: 'static' });
      } else {
        this.function(name, { resource, role: 'method', parameters: [{ kind: 'borrow', members: [reference] }] });
      }
    }
  }

  function(name, { resource, role, parameters = [], result }) {
    if (this.accept('async')) throw new Error(`failed to import ${this.key}: async functions are not supported`);
    this.accept('func');
    this.next();
    parameters.push(...this.list(')', () => this.member().type));
    if (this.accept('->')) result = this.type();
    this.next();

    const suffix = role === 'constructor' ? '' : `.${name}`;
    const field = role ? `[${role}]${resource}${suffix}` : name;
    this.functions.push({ name, field, resource, role, parameters, result });
  }

  /** Parses a parameter, a field, a case or a flag. */
  member() {
    const name = this.next();
    if (this.accept(':')) return { name, type: this.type() };
    if (this.accept('(')) return { name, type: this.list(')', () => this.type())[0] };
    return { name };
  }

  type() {
    const word = this.next();
    if (word === '_') return null;
    if (PRIMITIVES.test(word)) return word;
    if (this.accept('<')) return { kind: word, members: this.list('>', () => this.type()) };
    return word === 'result' ? { kind: word, members: [] } : `${this.key}#${word}`;
  }

  list(end, parseItem) {
    const items = [];
    while (!this.accept(end)) {
      items.push(parseItem());
      this.accept(',');
    }
    return items;
  }

  accept(token) {
    return this.tokens[0] === token && Boolean(this.next());
  }

  next() {
    if (this.tokens.length === 0) throw new Error(`failed to parse the WIT interface ${this.key}`);
    return this.tokens.shift();
  }
}
