import assert from 'node:assert/strict';
import { test } from 'node:test';
import { splitStatements } from '../runtime/bindings/sqlite/statements.js';

test('semicolons end a statement only outside quotes, comments, and triggers', () => {
  const trigger = 'create temp trigger t after insert on a begin select case 1 when 1 then 2 end; delete from b; end;';
  const cases = [
    [' ;; -- a;\n/* b; */', []],
    ['\ufeffa; b', ['a;', 'b']],
    ["a 'b;'';' \"c;\" `d;` [e;]; f", ["a 'b;'';' \"c;\" `d;` [e;];", 'f']],
    ["a -- it's;\n b; /* c", ["a -- it's;\n b;"]],
    [`${trigger} begin; end;`, [trigger, 'begin;', 'end;']],
    ['create table trigger_log (a); b', ['create table trigger_log (a);', 'b']],
  ];
  for (const [text, expected] of cases) {
    const statements = Array.from(splitStatements(text), ({ sql }) => sql);
    assert.deepEqual(statements, expected);
  }
});

test('parameters are numbered as in SQLite', () => {
  const cases = [
    ["select '?', a$b, ? -- :c", [null]],
    ['select :a, @a, $é, :a, ?', [':a', '@a', '$é', null]],
    ['select ?3, ?, ?1', ['?1', null, '?3', null]],
    ['select :a, ?1', [':a']],
  ];
  for (const [text, expected] of cases) assert.deepEqual([...splitStatements(text)][0].parameters, expected);
});
